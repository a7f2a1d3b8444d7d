// The reads of the views, which TanStack Query starts, repeats and cancels.
//
// view ─► **queries** ─► client ─► /api/v1

import { QueryClient, type UseQueryOptions, useQuery } from '@tanstack/react-query';
import { useState } from 'react';

import { messageOf } from '../ui/messages';

/** The cache is in memory only. A sign-out or another user reloads the page, which empties it. */
export const queries = new QueryClient({
  defaultOptions: {
    queries: {
      // Retries pause in a hidden tab. A view that needs another attempt sets `refetchInterval`.
      retry: false,
      refetchIntervalInBackground: true,
      refetchOnWindowFocus: false,
      refetchOnReconnect: false,
      // A node on this machine or network may answer while the browser says that it is offline.
      networkMode: 'always',
      // An answer is dropped with its view, so that no view opens with old data.
      gcTime: 0,
      // Trails and reports are too long to compare with the answer before.
      structuralSharing: false,
    },
  },
});

/** Delays a read while the user types. A read that is cancelled meanwhile sends no request. */
export const pause = (ms: number) => new Promise<void>((done) => setTimeout(done, ms));

export interface Shown<T> {
  /** The last answer, also after a failure. */
  data?: T;
  /** The reason, if the last read has failed. */
  error?: string;
}

/**
 * A query whose answer and error stay until the next read has ended, also if its key changes.
 * `useQuery` alone would let both flicker. Another `subject` begins without them.
 */
export function useRead<T>(options: UseQueryOptions<T>, subject = '') {
  const query = useQuery(options);
  const [last, setLast] = useState<Shown<T> & { subject: string }>({ subject });
  const kept: Shown<T> = last.subject === subject ? last : {};
  const data = query.data ?? kept.data;
  const failure = query.error ? messageOf(query.error) : undefined;
  const error = query.isPending ? kept.error : failure;
  if (subject !== last.subject || data !== last.data || error !== last.error) {
    setLast({ subject, data, error });
  }
  // `refetch` would join a first read that is under way, whose answer may lack a change.
  const reload = () => queries.resetQueries({ queryKey: options.queryKey, exact: true });
  return { data, error, reload };
}

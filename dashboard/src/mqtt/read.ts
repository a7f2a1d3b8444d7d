// The reads of this page. A list is read one page at a time, however long it is.

import { useEffect, useState } from 'react';

import { Refused, call } from '../api/client';
import { useRead } from '../api/queries';
import type { Translate } from '../i18n/text';
import { useWords } from '../settings';

export const READ_MS = 5000;
const ROWS = 50;
/** Time after the last key before the node is asked. */
const TYPING_MS = 300;

type Filters = Record<string, string | number | boolean | undefined>;

/** A path with those of `filters` that are set. */
export function pathOf(route: string, filters: Filters): string {
  const set = Object.entries(filters).filter(([, value]) => value);
  return `${route}?${new URLSearchParams(set.map(([name, value]) => [name, String(value)]))}`;
}

/** Reads a route that answers 404 only if the node is too old to have it. */
export async function readRoute<T>(path: string, t: Translate, signal?: AbortSignal): Promise<T> {
  return call<T>(path, { signal }).catch((error: unknown) => {
    throw error instanceof Refused && error.status === 404 ? new Error(t('node.tooOld')) : error;
  });
}

/** `text`, as soon as the user has stopped typing. */
export function useTyped(text: string): string {
  const [typed, setTyped] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setTyped(text), TYPING_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return typed;
}

export interface Pages<T> {
  rows?: T[];
  error?: string;
  /** Nodes whose part of the list is absent. */
  missing: number[];
  /** From 1. */
  number: number;
  back?: () => void;
  next?: () => void;
}

interface Answer<T> {
  data: T[];
  meta: { cursor: string | null; missing?: number[] };
}

/** Keeps one page of a list current. Other filters begin at the first page. */
export function usePages<T>(route: string, filters: Filters, enabled = true): Pages<T> {
  const { t } = useWords();
  const list = pathOf(route, filters);
  const [place, setPlace] = useState({ list, cursors: [] as string[] });
  if (place.list !== list) setPlace({ list, cursors: [] });
  const { cursors } = place;
  const path = pathOf(route, { limit: ROWS, ...filters, cursor: cursors.at(-1) });
  const { data, error } = useRead({
    queryKey: ['mqtt', path],
    queryFn: async ({ signal }) => ({ path, ...(await readRoute<Answer<T>>(path, t, signal)) }),
    refetchInterval: READ_MS,
    enabled,
  });
  // The rows of the previous page stay until the next one has come.
  const isCurrent = data?.path === path;
  const cursor = isCurrent ? data.meta.cursor : null;
  return {
    rows: isCurrent || !error ? data?.data : undefined,
    error,
    missing: data?.meta.missing ?? [],
    number: cursors.length + 1,
    back: cursors.length ? () => setPlace({ list, cursors: cursors.slice(0, -1) }) : undefined,
    next: cursor === null ? undefined : () => setPlace({ list, cursors: [...cursors, cursor] }),
  };
}

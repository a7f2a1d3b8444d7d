// Alerts of a longer time than the page reads at its start.

import { useQuery } from '@tanstack/react-query';
import { useState } from 'react';

import { completeSince } from '../fleet/past';
import type { Session } from '../live/session';
import { useValue } from '../ui/observable';
import { EVERYTHING } from './filter';

export const HOUR_MS = 3_600_000;
/** Time before the next attempt if the node has not answered. */
const AGAIN_MS = 5000;

/** Reads the alerts of a longer time range once it is chosen. Answers whether they are missing. */
export function useEarlier(session: Session, hours: number): boolean {
  const [read, setRead] = useState(EVERYTHING.hours);
  useQuery({
    queryKey: ['earlier alerts', hours],
    queryFn: async ({ signal }) => {
      await session.readEarlier(Date.now() - hours * HOUR_MS, signal);
      setRead(hours);
      return null;
    },
    enabled: hours > read,
    refetchInterval: AGAIN_MS,
    notifyOnChangeProps: [],
  });
  return hours > read;
}

/** The time before which the node or the page has forgotten alerts, if it is after `sinceMs`. */
export function useAlertsCompleteSince(session: Session, sinceMs: number): number | null {
  const keptSinceMs = useValue(session.alertsKeptSinceMs);
  return completeSince({ sinceMs }, useValue(session.alertsLogSinceMs), keptSinceMs);
}

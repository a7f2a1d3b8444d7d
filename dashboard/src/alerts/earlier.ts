// Alerts of a longer time than the page reads at its start.

import { useEffect, useState } from 'react';

import { completeSince } from '../fleet/past';
import type { Session } from '../live/session';
import { useValue } from '../ui/observable';
import { KEPT_MAX } from './alerts';
import { EVERYTHING } from './filter';

export const HOUR_MS = 3_600_000;
/** Time before the next attempt if the node has not answered. */
const AGAIN_MS = 5000;

/** Reads the alerts of a longer time range once it is chosen. Answers whether they are missing. */
export function useEarlier(session: Session, hours: number): boolean {
  const [read, setRead] = useState(EVERYTHING.hours);
  const [failures, setFailures] = useState(0);
  useEffect(() => {
    if (hours <= read) return;
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    session.readEarlier(Date.now() - hours * HOUR_MS, stop.signal).then(
      () => setRead(hours),
      () => {
        if (!stop.signal.aborted) timer = setTimeout(() => setFailures(failures + 1), AGAIN_MS);
      },
    );
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [session, hours, read, failures]);
  return hours > read;
}

/** The time before which the node or the page has forgotten alerts, if it is after `sinceMs`. */
export function useAlertsCompleteSince(session: Session, sinceMs: number): number | null {
  const oldestKept = useValue(session.alerts)[KEPT_MAX - 1];
  return completeSince({ sinceMs }, useValue(session.alertsLogSinceMs), oldestKept?.ts ?? null);
}

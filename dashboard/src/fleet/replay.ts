// The moments of a past day: the position at a time, the steps of a replay, and their addresses.

import type { Trip } from '../api/types';
import type { Span } from '../i18n/calendar';
import { link } from '../link';

/** The address of a vehicle at a past time. `isTrip`: only the trip that begins then is shown. */
export const pastLink = (key: string, atMs: number, isTrip = false): string =>
  link('fleet', key, `at=${atMs}${isTrip ? `&trip=${atMs}` : ''}`);

/** The last of `points`, which are in the order of their times, up to a time. */
export function lastUpTo<T extends { ts: number }>(points: T[], atMs: number): T | undefined {
  let [from, to] = [0, points.length];
  while (from < to) {
    const middle = (from + to) >> 1;
    if (points[middle]!.ts <= atMs) from = middle + 1;
    else to = middle;
  }
  return points[from - 1];
}

/** A trip that has not ended lasts until `nowMs`. */
export const spanOfTrip = ({ start, end }: Trip, nowMs: number): Span => ({
  sinceMs: start.ts,
  untilMs: end?.ts ?? Math.max(start.ts, nowMs),
});

/** The next time of a replay, which leaves out the stops; null after the last trip. */
export function nextMoment(atMs: number, stepMs: number, trips: Span[]): number | null {
  const trip = trips.find(({ untilMs }) => atMs < untilMs);
  if (!trip) return null;
  return atMs < trip.sinceMs ? trip.sinceMs : Math.min(atMs + stepMs, trip.untilMs);
}

/** The parts of `spans` that lie in `range`. */
export const within = (spans: Span[], range: Span): Span[] =>
  spans
    .map(({ sinceMs, untilMs }) => ({
      sinceMs: Math.max(sinceMs, range.sinceMs),
      untilMs: Math.min(untilMs, range.untilMs),
    }))
    .filter(({ sinceMs, untilMs }) => sinceMs < untilMs);

// The moments of a past day: the position at a time, the steps of a replay, and their addresses.

import type { Trip } from '../api/types';
import type { Span } from '../i18n/calendar';
import { link } from '../link';

const FRAME_INTERVAL_MS = 100;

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

/** The state of a replay as the page has last shown it. `pace` is a multiple of the real time. */
export interface Replay {
  atMs: number;
  driven: Span[];
  pace: number;
  onMove: (atMs: number) => void;
}

/** Moves a replay on until its last trip ends. Returns a function that stops it sooner. */
export function play(shown: () => Replay, onEnd: () => void): () => void {
  let lastMs = performance.now();
  const timer = setInterval(() => {
    const { atMs, driven, pace, onMove } = shown();
    // By the clock, so that a slow machine shows fewer pictures and keeps the pace.
    const nowMs = performance.now();
    const next = nextMoment(atMs, Math.round((nowMs - lastMs) * pace), driven);
    lastMs = nowMs;
    // Also at the end: the page may not have shown an earlier move yet.
    onMove(next ?? atMs);
    if (next !== null) return;
    clearInterval(timer);
    onEnd();
  }, FRAME_INTERVAL_MS);
  return () => clearInterval(timer);
}

/** The parts of `spans` that lie in `range`. */
export const within = (spans: Span[], range: Span): Span[] =>
  spans
    .map(({ sinceMs, untilMs }) => ({
      sinceMs: Math.max(sinceMs, range.sinceMs),
      untilMs: Math.min(untilMs, range.untilMs),
    }))
    .filter(({ sinceMs, untilMs }) => sinceMs < untilMs);

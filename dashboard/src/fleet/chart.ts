// The numbers of the timeline: its hours, and the speed along it.

import type { Fix } from '../api/types';
import { distanceM } from '../geo/geo';
import { type Span, offsetMs } from '../i18n/calendar';

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720];
const TICKS_MAX = 13;
/** After a longer silence, nothing is known about the speed in between. */
const SILENCE_MAX_MS = 10 * MINUTE_MS;

/** The place of a time along a range, as a length of CSS. */
export const shareOf = (ms: number, { sinceMs, untilMs }: Span): string =>
  `${(100 * (ms - sinceMs)) / Math.max(1, untilMs - sinceMs)}%`;

/** The whole hours of a day that contain some times, with one more on each side. */
export function hoursAround(timesMs: number[], { sinceMs, untilMs }: Span): Span {
  const hourOf = (ms: number) => sinceMs + Math.floor((ms - sinceMs) / HOUR_MS) * HOUR_MS;
  return {
    sinceMs: Math.max(sinceMs, hourOf(Math.min(...timesMs)) - HOUR_MS),
    untilMs: Math.min(untilMs, hourOf(Math.max(...timesMs)) + 2 * HOUR_MS),
  };
}

/** The round times of a zone's clocks within a range. */
export function ticksOf({ sinceMs, untilMs }: Span, zone: string): number[] {
  const least = (untilMs - sinceMs) / TICKS_MAX / MINUTE_MS;
  const minutes = TICK_MINUTES.find((one) => one >= least) ?? Math.ceil(least / 1440) * 1440;
  const stepMs = minutes * MINUTE_MS;
  const offset = offsetMs(sinceMs, zone);
  const firstMs = Math.ceil((sinceMs + offset) / stepMs) * stepMs - offset;
  const count = Math.ceil((untilMs - firstMs) / stepMs);
  return Array.from({ length: count }, (_, at) => firstMs + at * stepMs);
}

/** The highest speed in each of `count` equal parts of a range. Only the `trips` have one. */
export function speedsOf(points: Fix[], trips: Span[], range: Span, count: number): number[] {
  const speeds = new Array<number>(count).fill(0);
  const partOf = (ms: number) => ((ms - range.sinceMs) * count) / (range.untilMs - range.sinceMs);
  points.forEach((to, at) => {
    const trip = trips.find(({ sinceMs, untilMs }) => sinceMs < to.ts && to.ts <= untilMs);
    const from = points[at - 1];
    if (!trip || !from || from.ts === to.ts) return;
    const passedMs = to.ts - from.ts;
    const mps =
      to.speed_mps ?? (1000 * distanceM([from.lon, from.lat], [to.lon, to.lat])) / passedMs;
    const sinceMs = passedMs > SILENCE_MAX_MS ? to.ts - 1 : Math.max(from.ts, trip.sinceMs);
    const end = Math.min(count, partOf(to.ts));
    for (let part = Math.max(0, Math.floor(partOf(sinceMs))); part < end; part += 1) {
      speeds[part] = Math.max(speeds[part]!, mps);
    }
  });
  return speeds;
}

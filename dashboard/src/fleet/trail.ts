// The way of a vehicle in the last hours, or on an earlier day.

import { list } from '../api/client';
import type { EnrichedPosition, Fix, Trip } from '../api/types';
import { type Entries, type Named, type Period, completeSince, pathOf, queryOf } from './past';

export const TRAIL_HOURS = [1, 6, 24] as const;
const POINTS_MAX = 20_000;
/** Times written beside the line. */
const TIMES = 12;

export interface TrailPoint {
  at: [number, number];
  time: string;
  /** Whether the vehicle was carried to this point. */
  isCarried: boolean;
}

export async function readTrail(
  vehicle: Named,
  period: Period,
  signal: AbortSignal,
  max = POINTS_MAX,
): Promise<Entries<EnrichedPosition>> {
  // The newest points come first, because a trail has a limited number.
  const path = `${pathOf(vehicle, 'track')}&${queryOf(period)}&order=newest`;
  const answer = await list<EnrichedPosition>(path, { max, signal });
  const data = answer.data.sort((a, b) => a.ts - b.ts);
  const cutMs = answer.hasMore ? data[0]!.ts : null;
  return { data, completeSinceMs: completeSince(period, answer.logSinceMs, cutMs) };
}

/** The points of the line, a few of them with their time. */
export function trailPoints(
  track: Fix[],
  last: { lon: number; lat: number; ts: number } | null,
  time: (ms: number) => string,
  trips: Trip[] = [],
): TrailPoint[] {
  const newest = track.at(-1)?.ts ?? 0;
  const all = last && last.ts > newest ? [...track, last] : track;
  const step = Math.max(1, Math.ceil(all.length / TIMES));
  const carried = trips.filter((trip) => trip.carried);
  return all.map(({ lon, lat, ts }, at) => ({
    at: [lon, lat],
    time: at % step === 0 ? time(ts) : '',
    isCarried: carried.some(({ start, end }) => start.ts < ts && ts <= (end?.ts ?? ts)),
  }));
}

// The past of a vehicle from the history of the node: its trips, and its place at a time.

import { type QueryKey, hashKey } from '@tanstack/react-query';

import { Refused, call, list, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { Alert, Position, Trip } from '../api/types';
import { DAY_MS } from '../i18n/calendar';
import type { Session } from '../live/session';
import { useValue } from '../ui/observable';

/** Time before the next attempt after a failure. */
const AGAIN_MS = 5000;
/** The alerts that are read for one day of a vehicle. */
const ALERTS_MAX = 2000;

export interface Named {
  /** The id of the device. The region comes first, if regions separate equal names. */
  key: string;
}

/** Epoch milliseconds, both included. Without `untilMs`, up to the present. */
export interface Period {
  sinceMs: number;
  untilMs?: number;
}

/** The entries of a period, oldest first. */
export interface Entries<T> {
  data: T[];
  /** Entries before this time may be missing; null if the whole period is complete. */
  completeSinceMs: number | null;
}

export const lastHours = (hours: number): Period => ({ sinceMs: Date.now() - hours * 3_600_000 });

export const queryOf = ({ sinceMs, untilMs }: Period) =>
  `since=${sinceMs}${untilMs === undefined ? '' : `&until=${untilMs}`}`;

/** The latest of the times before which data are missing; null if that is before the period. */
export function completeSince({ sinceMs }: Period, ...limitsMs: (number | null)[]): number | null {
  const latestMs = Math.max(sinceMs, ...limitsMs.map((ms) => ms ?? sinceMs));
  return latestMs > sinceMs ? latestMs : null;
}

/** Id and query of a vehicle. A region in the query would hide its past in other regions. */
function partsOf({ key }: Named): [string, string] {
  const [device = key, region] = key.split('/').reverse();
  return [segment(device), region ? `region=${segment(region)}` : ''];
}

/** The path of a list about a vehicle, such as its track or its trips. */
export function pathOf(vehicle: Named, list: string): string {
  const [device, query] = partsOf(vehicle);
  return `devices/${device}/${list}?${query}`;
}

/** The trips that touch a period. One that was under way at its start is whole. */
export async function readTrips(
  vehicle: Named,
  period: Period,
  signal: AbortSignal,
): Promise<Entries<Trip>> {
  // The node cuts a trip at the start of the range.
  const earlier = { ...period, sinceMs: period.sinceMs - DAY_MS };
  const path = `${pathOf(vehicle, 'trips')}&${queryOf(earlier)}`;
  const { data, logSinceMs } = await list<Trip>(path, { signal });
  return {
    data: data.filter(({ end }) => !end || end.ts >= period.sinceMs),
    completeSinceMs: completeSince(period, logSinceMs),
  };
}

export async function readAlerts(
  vehicle: Named,
  period: Period,
  signal: AbortSignal,
): Promise<Entries<Alert>> {
  const [device, query] = partsOf(vehicle);
  const path = `alerts?device=${device}&${query}&${queryOf(period)}&order=newest`;
  const { data, hasMore } = await list<Alert>(path, { max: ALERTS_MAX, signal });
  return { data: data.toReversed(), completeSinceMs: hasMore ? data.at(-1)!.ts : null };
}

/** The last position up to a time; null if the history has none. */
export async function readPlace(
  vehicle: Named,
  atMs: number,
  signal: AbortSignal,
): Promise<Position | null> {
  const [device, query] = partsOf(vehicle);
  const path = `positions/${device}?${query}&at=${atMs}`;
  try {
    return await call<Position>(path, { signal });
  } catch (error) {
    if (error instanceof Refused && error.status === 404) return null;
    throw error;
  }
}

const mayPass = (problem: Error) => !(problem instanceof Refused && problem.status < 500);

export type Read<T> = (signal: AbortSignal) => Promise<T>;

/**
 * The answer of `read`, which is asked again when late positions have changed the past of the open
 * vehicle. The earlier answer stays meanwhile. Another `key` begins without an answer, and null
 * reads nothing.
 */
export function usePast<T>(session: Session, key: QueryKey | null, read: Read<T>) {
  const revision = useValue(session.pastRevision);
  const { data, error } = useRead(
    {
      queryKey: ['past', key, revision],
      queryFn: ({ signal }) => read(signal),
      enabled: key !== null,
      refetchInterval: ({ state }) => (state.error && mayPass(state.error) ? AGAIN_MS : false),
    },
    hashKey([key]),
  );
  return { answer: data, error };
}

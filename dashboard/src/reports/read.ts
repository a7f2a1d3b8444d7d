// Reads the trips, alerts and tracks of a report from the history of the node.
//
// request ─► **read** ─► tables ─► page, files

import { list } from '../api/client';
import { forAll } from '../api/parallel';
import type { Alert, Fix, Trip } from '../api/types';
import { type Entries, type Named, completeSince, queryOf, readTrips } from '../fleet/past';
import { readTrail } from '../fleet/trail';
import { DAY_MS, type Span } from '../i18n/calendar';
import type { ReportName } from './request';

/** Trips or alerts of one report, and positions of one file. The browser holds all of them. */
export const ENTRIES_MAX = 200_000;
const POINTS_MAX = 500_000;
/** For more vehicles, one list of all alerts needs fewer calls than a list for each. */
const EACH_MAX = 20;

const ALERT_TYPES: Partial<Record<ReportName, string[]>> = {
  visits: ['geofenceEnter', 'geofenceExit'],
  speeding: ['deviceOverspeed', 'deviceOverspeedEnd'],
};

/** The period has more entries than the page can hold. A part of them would be a wrong report. */
export class TooLarge extends Error {}

export interface Reading {
  vehicles: (Named & { device: string })[];
  span: Span;
  signal: AbortSignal;
  onProgress: (share: number) => void;
}

/** What the history has about one vehicle, oldest first. */
export interface VehicleHistory {
  key: string;
  trips: Trip[];
  alerts: Alert[];
}

/** The last stop of a period ends with a trip after that period. */
export const withNextDay = (span: Span): Span => ({ ...span, untilMs: span.untilMs + DAY_MS });

/** Reads a list for each item, with at most `max` entries in all. */
async function readEach<T, E>(
  items: T[],
  read: (item: T) => Promise<Entries<E>>,
  max: number,
  { span, onProgress }: Reading,
): Promise<Entries<E[]>> {
  let count = 0;
  const counted = async (item: T) => {
    const entries = await read(item);
    count += entries.data.length;
    if (count > max) throw new TooLarge();
    return entries;
  };
  const lists = await forAll(items, counted, (done) => onProgress(done / items.length));
  const completeSinceMs = lists.reduce<number | null>(
    (latest, one) => completeSince(span, latest, one.completeSinceMs),
    null,
  );
  return { data: lists.map(({ data }) => data), completeSinceMs };
}

async function readAlerts(types: string[], fence: string, reading: Reading) {
  const { vehicles, span, signal } = reading;
  const names = [...new Set(vehicles.map(({ device }) => device))];
  const devices = names.length > EACH_MAX ? [''] : names;
  const filters = types.flatMap((type) => devices.map((device) => ({ type, device, fence })));
  const read = async (filter: Record<string, string>) => {
    const query = new URLSearchParams(Object.entries(filter).filter(([, value]) => value));
    const path = `alerts?${query}&${queryOf(span)}`;
    const { data, logSinceMs } = await list<Alert>(path, { max: ENTRIES_MAX + 1, signal });
    return { data, completeSinceMs: completeSince(span, logSinceMs) };
  };
  return readEach(filters, read, ENTRIES_MAX, reading);
}

export async function readHistories(
  name: ReportName,
  fence: string,
  reading: Reading,
): Promise<Entries<VehicleHistory>> {
  const { vehicles, span, signal } = reading;
  const types = ALERT_TYPES[name];
  if (!types) {
    const read = (vehicle: Named) =>
      readTrips(vehicle, name === 'stops' ? withNextDay(span) : span, signal);
    const found = await readEach(vehicles, read, ENTRIES_MAX, reading);
    const data = vehicles.map(({ key }, at) => ({ key, trips: found.data[at]!, alerts: [] }));
    return { ...found, data };
  }
  const found = await readAlerts(types, fence, reading);
  const byKey = new Map(vehicles.map(({ key }) => [key, [] as Alert[]]));
  for (const alert of found.data.flat().sort((a, b) => a.ts - b.ts)) {
    // The key has the region only if regions separate equal names.
    (byKey.get(`${alert.region}/${alert.device}`) ?? byKey.get(alert.device))?.push(alert);
  }
  return { ...found, data: [...byKey].map(([key, alerts]) => ({ key, trips: [], alerts })) };
}

export interface Track {
  name: string;
  points: Fix[];
}

export async function readTracks(reading: Reading): Promise<Track[]> {
  const { vehicles, span, signal } = reading;
  const read = (vehicle: Named) => readTrail(vehicle, span, signal, POINTS_MAX + 1);
  const { data } = await readEach(vehicles, read, POINTS_MAX, reading);
  return vehicles.map(({ key }, at) => ({ name: key, points: data[at]! }));
}

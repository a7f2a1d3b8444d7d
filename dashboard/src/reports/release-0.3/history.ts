// Reads the trips or the alerts of a report from the history of the node.

import { list } from '../../api/client';
import type { Alert, Trip } from '../../api/types';
import { type Entries, type Named, completeSince, queryOf, readTrips } from '../../fleet/past';
import { DAY_MS, type Span } from '../../i18n/calendar';
import { type Reading, readEach } from '../readEach';
import type { ReportName } from '../request';

/** Trips or alerts of one report. The browser holds all of them. */
const ENTRIES_MAX = 200_000;
/** For more vehicles, one list of all alerts needs fewer calls than a list for each. */
const EACH_MAX = 20;

const ALERT_TYPES: Partial<Record<ReportName, string[]>> = {
  visits: ['geofenceEnter', 'geofenceExit'],
  speeding: ['deviceOverspeed', 'deviceOverspeedEnd'],
};

/** What the history has about one vehicle, oldest first. */
export interface VehicleHistory {
  key: string;
  trips: Trip[];
  alerts: Alert[];
}

/** The last stop of a period ends with a trip after that period. */
export const withNextDay = (span: Span): Span => ({ ...span, untilMs: span.untilMs + DAY_MS });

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

/** One history for each vehicle of `reading`, in the same order. */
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

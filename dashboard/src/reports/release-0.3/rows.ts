// The rows of the reports, as pure functions of trips and alerts.

import type { Alert, Fence, GroupRow, Trip, VehicleReport } from '../../api/types';
import { type Place, isInFence, placeName } from '../../fences/places';
import { type Span, dateOf } from '../../i18n/calendar';
import type { ReportName } from '../request';
import { type VehicleHistory, withNextDay } from './history';

interface Scope {
  span: Span;
  zone: string;
  /** Id of a fence, or empty. */
  fence: string;
  fences: Fence[];
}

const isDuring = (ms: number, { span }: Scope) => span.sinceMs <= ms && ms <= span.untilMs;
const isThere = (place: Place | null, { fence, fences }: Scope) =>
  !fence || (place !== null && isInFence(place, fence, fences));
const fenceName = ({ fence }: Alert) => (fence ? fence.name || fence.id : null);
const durationOf = ({ start, end }: Trip) => end && end.ts - start.ts;

/** A trip belongs to the period in which it begins, so that no two reports count it. */
const tripsIn = (trips: Trip[], scope: Scope) =>
  trips.filter(
    ({ start, end }) => isDuring(start.ts, scope) && (isThere(start, scope) || isThere(end, scope)),
  );

const placeOf = ({ lat, lon }: Place, { fences }: Scope) => ({
  lat,
  lon,
  name: placeName({ lat, lon }, fences),
});

function tripRows(trips: Trip[], scope: Scope) {
  return tripsIn(trips, scope).map((trip) => ({
    departure: trip.start.ts,
    origin: placeOf(trip.start, scope),
    arrival: trip.end && trip.end.ts,
    destination: trip.end && placeOf(trip.end, scope),
    duration_ms: durationOf(trip),
    distance_m: trip.distance_m,
    carried: trip.carried,
    estimated: trip.estimated,
  }));
}

function stopRows(trips: Trip[], scope: Scope) {
  return trips.flatMap(({ end, stop_s }, at) => {
    if (!end || !isDuring(end.ts, scope) || !isThere(end, scope)) return [];
    // The node ends a stop also when the vehicle moves too little for a trip.
    const movedMs = end.ts + (stop_s ?? 0) * 1000;
    const leftMs =
      trips[at + 1]?.start.ts ?? (movedMs > withNextDay(scope.span).untilMs ? movedMs : null);
    const duration_ms = leftMs && leftMs - end.ts;
    return [{ place: placeOf(end, scope), arrival: end.ts, departure: leftMs, duration_ms }];
  });
}

function dayRows(trips: Trip[], scope: Scope) {
  const byDate = new Map<string, Trip[]>();
  for (const trip of tripsIn(trips, scope).filter(({ carried }) => !carried)) {
    const date = dateOf(trip.start.ts, scope.zone);
    byDate.set(date, [...(byDate.get(date) ?? []), trip]);
  }
  return [...byDate].map(([date, ofDay]) => ({
    date,
    first_departure: ofDay[0]!.start.ts,
    trips: ofDay.length,
    driving_ms: ofDay.reduce((sum, trip) => sum + (durationOf(trip) ?? 0), 0),
    distance_m: ofDay.reduce((sum, trip) => sum + trip.distance_m, 0),
  }));
}

interface Episode {
  /** The alert of its beginning; that of its end if it began before the period. */
  first: Alert;
  last: Alert | null;
  sinceMs: number;
}

/** Joins each alert of the type `begins` with the next other one of the same fence. */
function episodes(alerts: Alert[], begins: string): Episode[] {
  const all: Episode[] = [];
  const open = new Map<string | undefined, Episode>();
  for (const alert of alerts) {
    const fence = alert.fence?.id;
    const begun = open.get(fence);
    open.delete(fence);
    if (alert.type === begins) {
      all.push({ first: alert, last: null, sinceMs: alert.ts });
      open.set(fence, all.at(-1)!);
    } else if (begun) begun.last = alert;
    else all.push({ first: alert, last: alert, sinceMs: alert.ts - (alert.dwell_ms ?? 0) });
  }
  return all.sort((a, b) => a.sinceMs - b.sinceMs);
}

function visitRows(alerts: Alert[]) {
  return episodes(alerts, 'geofenceEnter').map(({ first, last, sinceMs }) => ({
    fence_name: fenceName(first),
    entered: sinceMs,
    left: last && last.ts,
    duration_ms: last && last.ts - sinceMs,
  }));
}

function speedingRows(alerts: Alert[], scope: Scope) {
  return episodes(alerts, 'deviceOverspeed').map(({ first, last, sinceMs }) => ({
    since: sinceMs,
    fence_name: fenceName(first),
    place: first.position ? placeOf(first.position, scope) : null,
    limit_mps: first.limit_mps ?? null,
    speed_mps: last?.value_mps ?? first.value_mps ?? null,
    duration_ms: last?.dwell_ms ?? null,
  }));
}

export function rowsOf(
  name: ReportName,
  { trips, alerts }: VehicleHistory,
  scope: Scope,
): Partial<VehicleReport> {
  switch (name) {
    case 'trips':
      return { trips: tripRows(trips, scope) };
    case 'stops':
      return { stops: stopRows(trips, scope) };
    case 'distance':
    case 'groups':
    case 'drivers':
      return { days: dayRows(trips, scope) };
    case 'visits':
      return { visits: visitRows(alerts) };
    case 'speeding':
      return { speeding: speedingRows(alerts, scope) };
  }
}

/** The sums of the days of each group or driver. */
export function sumsBy(field: 'group' | 'driver', vehicles: VehicleReport[]) {
  const byName = new Map<string | null, Omit<GroupRow, 'group'>>();
  for (const { [field]: name = null, days } of vehicles) {
    if (!days?.length) continue;
    const row = byName.get(name) ?? { vehicles: 0, trips: 0, driving_ms: 0, distance_m: 0 };
    byName.set(name, row);
    row.vehicles += 1;
    for (const day of days) {
      for (const sum of ['trips', 'driving_ms', 'distance_m'] as const) row[sum] += day[sum];
    }
  }
  return [...byName];
}

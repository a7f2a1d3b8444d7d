// The rows of the reports, as pure functions of trips and alerts. Values are in metres, metres per
// second and milliseconds; the page and the files choose their units.

import type { Alert, Fence, Trip } from '../api/types';
import { type AddressOf, type Place, isInFence, nameOrCoordinates } from '../fences/places';
import { pastLink } from '../fleet/replay';
import { type Span, dateOf } from '../i18n/calendar';
import type { Key } from '../i18n/text';
import { type VehicleHistory, withNextDay } from './read';
import type { ReportName } from './request';

export type Measure = 'text' | 'date' | 'time' | 'count' | 'distance' | 'duration' | 'speed';
/** Null if it is not known, such as the end of a trip that goes on. */
export type Value = string | number | null;

export interface Column {
  title: Key;
  measure: Measure;
}

export interface Row {
  values: Value[];
  /** The address of this moment on the map. */
  link: string;
}

export interface Table {
  columns: Column[];
  rows: Row[];
}

export interface Scope {
  span: Span;
  zone: string;
  /** Id of a fence, or empty. */
  fence: string;
  fences: Fence[];
  addressOf?: AddressOf;
}

const columns = (measures: Partial<Record<Key, Measure>>): Column[] =>
  Object.entries({ 'report.vehicle': 'text', ...measures }).map(
    ([title, measure]) => ({ title, measure }) as Column,
  );

const isDuring = (ms: number, { span }: Scope) => span.sinceMs <= ms && ms <= span.untilMs;
const isThere = (place: Place | null, { fence, fences }: Scope) =>
  !fence || (place !== null && isInFence(place, fence, fences));
const fenceName = ({ fence }: Alert) => (fence ? fence.name || fence.id : null);
const durationOf = ({ start, end }: Trip) => end && end.ts - start.ts;

/** A trip belongs to the period in which it begins, so that no two reports count it. */
export const tripsIn = (trips: Trip[], scope: Scope) =>
  trips.filter(
    ({ start, end }) => isDuring(start.ts, scope) && (isThere(start, scope) || isThere(end, scope)),
  );

function tripRows({ key, trips }: VehicleHistory, scope: Scope): Row[] {
  return tripsIn(trips, scope).map((trip) => {
    const { start, end, distance_m } = trip;
    const [from, to] = [start, end].map(
      (at) => at && nameOrCoordinates(at, scope.fences, scope.addressOf),
    );
    return {
      values: [key, start.ts, from!, end && end.ts, to ?? null, durationOf(trip), distance_m],
      link: pastLink(key, start.ts, true),
    };
  });
}

function stopRows({ key, trips }: VehicleHistory, scope: Scope): Row[] {
  return trips.flatMap(({ end, stop_s }, at) => {
    if (!end || !isDuring(end.ts, scope) || !isThere(end, scope)) return [];
    // The node ends a stop also when the vehicle moves too little for a trip.
    const movedMs = end.ts + (stop_s ?? 0) * 1000;
    const leftMs =
      trips[at + 1]?.start.ts ?? (movedMs > withNextDay(scope.span).untilMs ? movedMs : null);
    const place = nameOrCoordinates(end, scope.fences, scope.addressOf);
    const values = [key, place, end.ts, leftMs, leftMs && leftMs - end.ts];
    return [{ values, link: pastLink(key, end.ts) }];
  });
}

function distanceRows({ key, trips }: VehicleHistory, scope: Scope): Row[] {
  const byDate = new Map<string, Trip[]>();
  for (const trip of tripsIn(trips, scope)) {
    const date = dateOf(trip.start.ts, scope.zone);
    byDate.set(date, [...(byDate.get(date) ?? []), trip]);
  }
  return [...byDate].map(([date, ofDay]) => ({
    values: [key, date, ofDay.length, sum(ofDay.map(durationOf)), sum(ofDay.map(distanceOf))],
    link: pastLink(key, ofDay[0]!.start.ts),
  }));
}

const distanceOf = (trip: Trip) => trip.distance_m;
const sum = (values: Value[]) => values.reduce<number>((all, value) => all + Number(value), 0);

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

function visitRows({ key, alerts }: VehicleHistory): Row[] {
  return episodes(alerts, 'geofenceEnter').map(({ first, last, sinceMs }) => ({
    values: [key, fenceName(first), sinceMs, last && last.ts, last && last.ts - sinceMs],
    link: pastLink(key, sinceMs),
  }));
}

function speedingRows({ key, alerts }: VehicleHistory, { fences }: Scope): Row[] {
  return episodes(alerts, 'deviceOverspeed').map(({ first, last, sinceMs }) => {
    const place = fenceName(first) ?? (first.position && nameOrCoordinates(first.position, fences));
    const speeds = [first.limit_mps ?? null, last?.value_mps ?? first.value_mps ?? null];
    return {
      values: [key, sinceMs, place ?? null, ...speeds, last?.dwell_ms ?? null],
      link: pastLink(key, sinceMs),
    };
  });
}

type RowsOf = (history: VehicleHistory, scope: Scope) => Row[];

/** The report by group has the sums of the distances. */
type OfVehicles = Exclude<ReportName, 'groups'>;

const TABLES: Record<OfVehicles, [RowsOf, Column[]]> = {
  trips: [
    tripRows,
    columns({
      'report.departure': 'time',
      'report.origin': 'text',
      'report.arrival': 'time',
      'report.destination': 'text',
      'report.duration': 'duration',
      'report.length': 'distance',
    }),
  ],
  stops: [
    stopRows,
    columns({
      'report.place': 'text',
      'report.arrival': 'time',
      'report.departure': 'time',
      'report.duration': 'duration',
    }),
  ],
  distance: [
    distanceRows,
    columns({
      'report.day': 'date',
      'report.trips': 'count',
      'report.driving': 'duration',
      'report.length': 'distance',
    }),
  ],
  visits: [
    visitRows,
    columns({
      'report.fence': 'text',
      'report.entered': 'time',
      'report.left': 'time',
      'report.duration': 'duration',
    }),
  ],
  speeding: [
    speedingRows,
    columns({
      'report.time': 'time',
      'report.place': 'text',
      'report.limit': 'speed',
      'report.speed': 'speed',
      'report.duration': 'duration',
    }),
  ],
};

export function tableOf(name: ReportName, histories: VehicleHistory[], scope: Scope): Table {
  const [rowsOf, columns] = TABLES[name === 'groups' ? 'distance' : name];
  return { columns, rows: histories.flatMap((history) => rowsOf(history, scope)) };
}

/** The sum of each column that has one. */
export function totalsOf({ columns, rows }: Table): Value[] {
  return columns.map(({ measure }, at) =>
    ['count', 'distance', 'duration'].includes(measure)
      ? sum(rows.map(({ values }) => values[at]!))
      : null,
  );
}

// The rows of a report as a table, with addresses and links. Values are in metres, metres per
// second and milliseconds; the page and the files choose their units.

import type { FleetReport, GroupRow, ReportPlace, VehicleReport } from '../api/types';
import { type AddressOf, coordinates } from '../fences/places';
import { pastLink } from '../fleet/replay';
import { type KeyForm, keyOf } from '../fleet/vehicle';
import type { Key } from '../i18n/text';
import { link } from '../link';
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

export interface Order {
  /** The vehicles in the order of the page. Vehicles that it does not know come last. */
  order: { key: string }[];
  keyForm: KeyForm;
}

export interface View extends Order {
  addressOf: AddressOf;
  /** Names the vehicles without a group. */
  noGroup: string;
}

const columns = (measures: Partial<Record<Key, Measure>>): Column[] =>
  Object.entries(measures).map(([title, measure]) => ({ title, measure }) as Column);

const nameOf = (place: ReportPlace | null, addressOf?: AddressOf) =>
  place && (place.name ?? addressOf?.(place) ?? coordinates(place));

type RowsOf = (vehicle: VehicleReport, key: string, addressOf: AddressOf) => Row[];

const tripRows: RowsOf = ({ trips = [] }, key, addressOf) =>
  trips.map(({ departure, origin, arrival, destination, duration_ms, distance_m }) => ({
    values: [
      departure,
      nameOf(origin, addressOf),
      arrival,
      nameOf(destination, addressOf),
      duration_ms,
      distance_m,
    ],
    link: pastLink(key, departure, true),
  }));

const stopRows: RowsOf = ({ stops = [] }, key, addressOf) =>
  stops.map(({ place, arrival, departure, duration_ms }) => ({
    values: [nameOf(place, addressOf), arrival, departure, duration_ms],
    link: pastLink(key, arrival),
  }));

const distanceRows: RowsOf = ({ days = [] }, key) =>
  days.map(({ date, trips, driving_ms, distance_m, first_departure }) => ({
    values: [date, trips, driving_ms, distance_m],
    link: pastLink(key, first_departure),
  }));

const visitRows: RowsOf = ({ visits = [] }, key) =>
  visits.map(({ fence_name, entered, left, duration_ms }) => ({
    values: [fence_name, entered, left, duration_ms],
    link: pastLink(key, entered),
  }));

const speedingRows: RowsOf = ({ speeding = [] }, key) =>
  speeding.map(({ since, fence_name, place, limit_mps, speed_mps, duration_ms }) => ({
    values: [since, fence_name ?? nameOf(place), limit_mps, speed_mps, duration_ms],
    link: pastLink(key, since),
  }));

const TABLES: Record<Exclude<ReportName, 'groups'>, [RowsOf, Column[]]> = {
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

function groupTable(groups: GroupRow[], noGroup: string): Table {
  const { compare } = new Intl.Collator(undefined, { numeric: true });
  const sorted = [...groups].sort((a, b) => compare(a.group ?? '', b.group ?? ''));
  return {
    columns: columns({
      'about.group': 'text',
      'report.vehicles': 'count',
      'report.trips': 'count',
      'report.driving': 'duration',
      'report.length': 'distance',
    }),
    rows: sorted.map(({ group, vehicles, trips, driving_ms, distance_m }) => ({
      values: [group ?? noGroup, vehicles, trips, driving_ms, distance_m],
      link: link('fleet', null, group ? `group=${encodeURIComponent(group)}` : ''),
    })),
  };
}

/** The vehicles of a report with their keys, in the order of the page. */
export function inOrder({ vehicles }: FleetReport, { order, keyForm }: Order) {
  const ranks = new Map(order.map(({ key }, at) => [key, at]));
  const rankOf = (key: string) => ranks.get(key) ?? ranks.size;
  return vehicles
    .map((vehicle) => ({ vehicle, key: keyOf(vehicle, keyForm) }))
    .sort((a, b) => rankOf(a.key) - rankOf(b.key));
}

/** It has the columns of plates and groups only if one of its vehicles has such a value. */
export function tableOf(name: ReportName, report: FleetReport, view: View): Table {
  if (name === 'groups') return groupTable(report.groups, view.noGroup);
  const [rowsOf, own] = TABLES[name];
  const found = inOrder(report, view)
    .map(({ vehicle, key }) => ({ vehicle, key, rows: rowsOf(vehicle, key, view.addressOf) }))
    .filter(({ rows }) => rows.length);
  const fields = (['plate', 'group'] as const).filter((field) =>
    found.some(({ vehicle }) => vehicle[field]),
  );
  const added = fields.map((field): Column => ({ title: `about.${field}`, measure: 'text' }));
  return {
    columns: [{ title: 'report.vehicle', measure: 'text' }, ...added, ...own],
    rows: found.flatMap(({ vehicle, key, rows }) => {
      const first = [vehicle.name ?? key, ...fields.map((field) => vehicle[field] ?? null)];
      return rows.map((row) => ({ ...row, values: [...first, ...row.values] }));
    }),
  };
}

/** The sum of each column that has one. */
export function totalsOf({ columns, rows }: Table): Value[] {
  return columns.map(({ measure }, at) =>
    ['count', 'distance', 'duration'].includes(measure)
      ? rows.reduce((sum, { values }) => sum + Number(values[at]), 0)
      : null,
  );
}

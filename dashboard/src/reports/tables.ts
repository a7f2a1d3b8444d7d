// The rows of a report as a table, with addresses and links. Values are in metres, metres per
// second and milliseconds; the page and the files choose their units.

import type { FleetReport, ReportPlace, VehicleReport } from '../api/types';
import { type AddressOf, coordinates } from '../fences/places';
import { pastLink } from '../fleet/replay';
import { type KeyForm, keyOf } from '../fleet/vehicle';
import type { Key, Translate } from '../i18n/text';
import { link } from '../link';
import { type ReportName, type ReportRequest, queryOfRequest } from './request';

export type Measure = 'text' | 'date' | 'time' | 'count' | 'distance' | 'duration' | 'speed';
/** Null if it is not known, such as the end of a trip that goes on. */
export type Value = string | number | null;

export interface Column {
  title: Key;
  measure: Measure;
}

export interface Row {
  values: Value[];
  /** The address of this moment on the map, or of the report with the details of this sum. */
  link: string | undefined;
  /** Absent in the sums of a group or a driver. */
  vehicleId?: string;
}

export interface Table {
  columns: Column[];
  rows: Row[];
  /** Number of the vehicles with rows. A vehicle with two drivers counts once. */
  vehicleCount: number;
}

export interface Order {
  /** The vehicles in the order of the page. Vehicles that it does not know come last. */
  order: { key: string }[];
  keyForm: KeyForm;
}

export interface View extends Order {
  addressOf: AddressOf;
  t: Translate;
}

/** A table has these columns only if one of its rows has a value there. */
const OPTIONAL: Key[] = [
  'about.plate',
  'about.group',
  'about.driver',
  'report.carried',
  'report.remark',
];
const { compare } = new Intl.Collator(undefined, { numeric: true });

const columns = (measures: Partial<Record<Key, Measure>>): Column[] =>
  Object.entries(measures).map(([title, measure]) => ({ title, measure }) as Column);

const nameOf = (place: ReportPlace | null, addressOf: AddressOf) =>
  place && (place.name ?? addressOf(place) ?? coordinates(place));

type RowsOf = (vehicle: VehicleReport, key: string, view: View) => Row[];

/** A carried way has a column of its own, so that no sum counts it as driving. */
const tripRows: RowsOf = ({ trips = [] }, key, { addressOf, t }) =>
  trips.map((trip) => ({
    values: [
      trip.departure,
      nameOf(trip.origin, addressOf),
      trip.arrival,
      nameOf(trip.destination, addressOf),
      ...(trip.carried
        ? [null, null, trip.distance_m, t('report.wasCarried')]
        : [trip.duration_ms, trip.distance_m, null, trip.estimated ? t('report.estimated') : null]),
    ],
    link: pastLink(key, trip.departure, true),
  }));

const stopRows: RowsOf = ({ stops = [] }, key, { addressOf }) =>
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

const speedingRows: RowsOf = ({ speeding = [] }, key, { addressOf }) =>
  speeding.map(({ since, fence_name, place, limit_mps, speed_mps, duration_ms }) => ({
    values: [since, fence_name ?? nameOf(place, addressOf), limit_mps, speed_mps, duration_ms],
    link: pastLink(key, since),
  }));

const TABLES: Record<Exclude<ReportName, 'groups' | 'drivers'>, [RowsOf, Column[]]> = {
  trips: [
    tripRows,
    columns({
      'report.departure': 'time',
      'report.origin': 'text',
      'report.arrival': 'time',
      'report.destination': 'text',
      'report.duration': 'duration',
      'report.length': 'distance',
      'report.carried': 'distance',
      'report.remark': 'text',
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

function sumTable(request: ReportRequest, report: FleetReport, t: Translate): Table {
  const [field, none, sums] =
    request.name === 'groups'
      ? ([
          'group',
          t('group.none'),
          report.groups.map((row) => ({ ...row, name: row.group })),
        ] as const)
      : ([
          'driver',
          t('report.noDriver'),
          report.drivers.map((row) => ({ ...row, name: row.driver })),
        ] as const);
  const details = (name: string) => queryOfRequest({ ...request, name: 'distance', [field]: name });
  const driven = report.vehicles.filter(({ days }) => days?.length);
  return {
    columns: columns({
      [`about.${field}`]: 'text',
      'report.vehicles': 'count',
      'report.trips': 'count',
      'report.driving': 'duration',
      'report.length': 'distance',
    }),
    rows: sums
      .sort((a, b) => compare(a.name ?? '', b.name ?? ''))
      .map(({ name, vehicles, trips, driving_ms, distance_m }) => ({
        values: [name ?? none, vehicles, trips, driving_ms, distance_m],
        // No report has only the times without a group or a driver.
        link: name ? link('reports', null, details(name)) : undefined,
      })),
    vehicleCount: new Set(driven.map(({ vehicle_id }) => vehicle_id)).size,
  };
}

/** The entries of a report with their keys. Each vehicle has the place of its last device. */
export function inOrder({ vehicles }: FleetReport, { order, keyForm }: Order) {
  const ranks = new Map(order.map(({ key }, at) => [key, at]));
  const entries = vehicles.map((vehicle) => ({ vehicle, key: keyOf(vehicle, keyForm) }));
  const byId = new Map(entries.map(({ vehicle, key }) => [vehicle.vehicle_id, ranks.get(key)]));
  const rankOf = ({ vehicle_id }: VehicleReport) => byId.get(vehicle_id) ?? ranks.size;
  return entries.sort((a, b) => rankOf(a.vehicle) - rankOf(b.vehicle));
}

export function tableOf(request: ReportRequest, report: FleetReport, view: View): Table {
  if (request.name === 'groups' || request.name === 'drivers') {
    return sumTable(request, report, view.t);
  }
  const [rowsOf, own] = TABLES[request.name];
  const titles = ['report.vehicle', 'about.plate', 'about.group', 'about.driver'] as const;
  const all = [...titles.map((title): Column => ({ title, measure: 'text' })), ...own];
  const rows = inOrder(report, view).flatMap(({ vehicle, key }) => {
    const { name = key, plate = null, group = null, driver = null } = vehicle;
    return rowsOf(vehicle, key, view).map(({ values, link }) => ({
      values: [name, plate, group, driver, ...values],
      link,
      vehicleId: vehicle.vehicle_id,
    }));
  });
  const isUsed = all.map(
    ({ title }, at) => !OPTIONAL.includes(title) || rows.some(({ values }) => values[at] !== null),
  );
  const used = <T>(cells: T[]) => cells.filter((_, at) => isUsed[at]);
  return {
    columns: used(all),
    rows: rows.map((row) => ({ ...row, values: used(row.values) })),
    vehicleCount: new Set(rows.map(({ vehicleId }) => vehicleId)).size,
  };
}

export interface Sorting {
  column: number;
  isDescending: boolean;
}

/** Unknown values come last in both directions. */
export function sortedRows(rows: Row[], { column, isDescending }: Sorting): Row[] {
  return [...rows].sort(
    ({ values: { [column]: a = null } }, { values: { [column]: b = null } }) => {
      if (a === null || b === null) return Number(a === null) - Number(b === null);
      const order = typeof a === 'number' ? a - Number(b) : compare(a, String(b));
      return isDescending ? -order : order;
    },
  );
}

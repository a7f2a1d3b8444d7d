import { expect, it } from 'vitest';

import type { Alert, Trip } from '../../api/types';
import { translator } from '../../i18n/text';
import { type ReportName, requestOf } from '../request';
import { totalsOf } from '../sums';
import { type Table, tableOf } from '../tables';
import type { VehicleHistory } from './history';
import { rowsOf, sumsBy } from './rows';

const SCOPE = { span: { sinceMs: 1000, untilMs: 9999 }, zone: 'UTC', fence: '', fences: [] };

function calculated(name: ReportName, histories: VehicleHistory[]): Table {
  const vehicles = histories.map((one) => ({
    vehicle_id: one.key,
    device: one.key,
    region: 'hel',
    ...rowsOf(name, one, SCOPE),
  }));
  const groups = sumsBy('group', vehicles).map(([group, sums]) => ({ group, ...sums }));
  const report = { vehicles, groups, drivers: [], vehicle_count: 1, log_since: null };
  const request = requestOf(new URLSearchParams({ report: name }), '2027-01-03');
  return tableOf(request, report, {
    order: [],
    keyForm: 'names',
    addressOf: () => null,
    t: translator('en'),
  });
}

const valuesOf = ({ rows }: Table) => rows.map(({ values }) => values.slice(1));
const alert = (type: string, ts: number, more: Partial<Alert>): Alert => ({
  type,
  ts,
  event_id: `${ts}`,
  device: 'van',
  region: 'hel',
  ...more,
});
const trip = (startMs: number, endMs: number | null, stop_s: number | null): Trip => ({
  start: { ts: startMs, lat: 1, lon: 2 },
  end: endMs === null ? null : { ts: endMs, lat: 3, lon: 4 },
  distance_m: 500,
  stop_s,
  carried: false,
  estimated: false,
});

it('a trip counts where it begins, and its stop where it ends', () => {
  const trips = [trip(500, 2000, 1), trip(5000, 6000, 2), trip(8000, null, null)];
  const histories = [{ key: 'van', trips, alerts: [] }];
  const distances = calculated('distance', histories);
  expect(totalsOf(distances)).toEqual([null, null, 2, 1000, 1000]);
  expect(valuesOf(calculated('groups', [...histories, ...histories]))).toEqual([
    [2, 4, 2000, 2000],
  ]);
  // After one second of the first stop, the vehicle has moved too little for a trip.
  expect(valuesOf(calculated('stops', histories))).toEqual([
    ['3.00000, 4.00000', 2000, 5000, 3000],
    ['3.00000, 4.00000', 6000, 8000, 2000],
  ]);
});

it('a visit may begin before the period, or end after it', () => {
  const [depot, town] = [{ id: 'depot' }, { id: 'town', name: 'Espoo' }];
  const alerts = [
    alert('geofenceEnter', 1500, { fence: town }),
    alert('geofenceExit', 2000, { fence: depot, dwell_ms: 1900 }),
    alert('geofenceExit', 3000, { fence: town, dwell_ms: 1500 }),
    alert('geofenceEnter', 4000, { fence: depot }),
  ];
  expect(valuesOf(calculated('visits', [{ key: 'van', trips: [], alerts }]))).toEqual([
    ['depot', 100, 2000, 1900],
    ['Espoo', 1500, 3000, 1500],
    ['depot', 4000, null, null],
  ]);
});

it('the end of speeding gives its highest speed and its duration', () => {
  const alerts = [
    alert('deviceOverspeed', 2000, { limit_mps: 20, value_mps: 22 }),
    alert('deviceOverspeedEnd', 5000, { limit_mps: 20, value_mps: 30, dwell_ms: 3000 }),
  ];
  expect(valuesOf(calculated('speeding', [{ key: 'van', trips: [], alerts }]))).toEqual([
    [2000, null, 20, 30, 3000],
  ]);
});

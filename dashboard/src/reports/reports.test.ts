import { expect, it } from 'vitest';

import type { Alert, Trip } from '../api/types';
import { wordsFor } from '../i18n/words';
import { csvOf, gpxOf } from './files';
import { PERIODS, daysOf, queryOfRequest, requestOf } from './request';
import { type Table, tableOf, totalsOf } from './tables';

const SCOPE = { span: { sinceMs: 1000, untilMs: 9999 }, zone: 'UTC', fence: '', fences: [] };
const WORDS = wordsFor({ language: 'en', units: 'imperial', zone: 'Europe/Helsinki' });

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
});

it('a trip counts where it begins, and its stop where it ends', () => {
  const trips = [trip(500, 2000, 1), trip(5000, 6000, 2), trip(8000, null, null)];
  const histories = [{ key: 'van', trips, alerts: [] }];
  const distances = tableOf('distance', histories, SCOPE);
  expect(totalsOf(distances)).toEqual([null, null, 2, 1000, 1000]);
  // After one second of the first stop, the vehicle has moved too little for a trip.
  expect(valuesOf(tableOf('stops', histories, SCOPE))).toEqual([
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
  expect(valuesOf(tableOf('visits', [{ key: 'van', trips: [], alerts }], SCOPE))).toEqual([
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
  expect(valuesOf(tableOf('speeding', [{ key: 'van', trips: [], alerts }], SCOPE))).toEqual([
    [2000, null, 20, 30, 3000],
  ]);
});

it('periods are weeks from Monday and whole months', () => {
  expect(PERIODS.map((period) => Object.values(daysOf(period, '2027-01-03')).join(' '))).toEqual([
    '2027-01-03 2027-01-03',
    '2027-01-02 2027-01-02',
    '2026-12-28 2027-01-03',
    '2026-12-21 2026-12-27',
    '2027-01-01 2027-01-03',
    '2026-12-01 2026-12-31',
  ]);
});

it('an address gives a valid request, whatever it has', () => {
  const read = (query: string) => requestOf(new URLSearchParams(query), '2027-01-03');
  const request = read('report=x&from=2026-02-30&to=2026-01-01&vehicle=a%2Cb&vehicle=c');
  expect(request).toEqual({
    name: 'trips',
    vehicles: ['a,b', 'c'],
    group: '',
    fence: '',
    from: '2026-01-01',
    to: '2027-01-03',
  });
  expect(read(queryOfRequest(request))).toEqual(request);
});

it('CSV has the units and the zone of the user, and no formula', async () => {
  const texts = ['=1+1', ' @x', '\t-2', 'a;+b', 'say "hi"', '-33.90000, -70.60000'];
  const table: Table = {
    columns: [
      { title: 'report.place', measure: 'text' },
      { title: 'report.time', measure: 'time' },
      { title: 'report.length', measure: 'distance' },
    ],
    rows: texts.map((text) => ({ values: [text, null, null], link: '' })),
  };
  table.rows.push({ values: [null, Date.UTC(2026, 11, 25, 12), 1609.344], link: '' });
  expect((await csvOf(table, WORDS).text()).split('\r\n')).toEqual([
    '"Place","Time","Distance (mi)"',
    `"'=1+1",,`,
    `"' @x",,`,
    `"'\t'-2",,`,
    `"a;'+b",,`,
    '"say ""hi""",,',
    '"-33.90000, -70.60000",,',
    ',2026-12-25T14:00:00+02:00,1',
    '',
  ]);
});

it('a name stays a text in GPX', async () => {
  const points = [{ ts: 0, lat: 1e-7, lon: 180 }];
  const text = await gpxOf([{ name: '</name>&\u0001', points }]).text();
  expect(text).toContain('<name>&#60;/name&#62;&#38; </name>');
  expect(text).toContain('lat="0.0000001" lon="-180.0000000"');
});

import { expect, it } from 'vitest';

import type { FleetReport } from '../api/types';
import { wordsFor } from '../i18n/words';
import { csvOf, gpxOf } from './files';
import { PERIODS, daysOf, queryOfRequest, requestOf } from './request';
import { type Table, type View, tableOf, totalsOf } from './tables';

const WORDS = wordsFor({ language: 'en', units: 'imperial', zone: 'Europe/Helsinki' });

const EMPTY: FleetReport = { vehicles: [], groups: [], vehicle_count: 0, log_since: null };
const VIEW: View = {
  order: [{ key: 'hel/c' }, { key: 'hel/b' }],
  keyForm: 'regions',
  addressOf: ({ lat }) => (lat === 1 ? 'Main Street' : null),
  noGroup: 'none',
};

const linesOf = ({ rows }: Table) => rows.map(({ values }) => values.join('|'));

it('rows have the order of the page, names, addresses and links', () => {
  const parked = (device: string, lat: number, name: string | null) => ({
    device,
    region: 'hel',
    stops: [{ place: { lat, lon: 2, name }, arrival: 5, departure: 8, duration_ms: 3 }],
  });
  const described = { ...parked('b', 1, 'Depot'), name: 'Van 9', group: 'North' };
  const vehicles = [parked('a', 3, null), described, parked('c', 1, null)];
  const table = tableOf('stops', { ...EMPTY, vehicles }, VIEW);
  expect(linesOf(table)).toEqual([
    'hel/c||Main Street|5|8|3',
    'Van 9|North|Depot|5|8|3',
    'hel/a||3.00000, 2.00000|5|8|3',
  ]);
  expect(totalsOf(table)).toEqual([null, null, null, null, null, 9]);
  expect(table.rows[1]?.link).toContain('hel%2Fb');
});

it('groups are sorted as people count', () => {
  const sums = { vehicles: 1, trips: 2, driving_ms: 3, distance_m: 4 };
  const groups = [null, 'A10', 'A9'].map((group) => ({ group, ...sums }));
  expect(linesOf(tableOf('groups', { ...EMPTY, groups }, VIEW))).toEqual([
    'none|1|2|3|4',
    'A9|1|2|3|4',
    'A10|1|2|3|4',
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

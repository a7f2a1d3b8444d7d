import { strFromU8, unzipSync } from 'fflate';
import { expect, it } from 'vitest';

import type { FleetReport } from '../api/types';
import { wordsFor } from '../i18n/words';
import { csvOf, gpxOf, xlsxOf } from './files';
import { PERIODS, daysOf, queryOfRequest, requestOf } from './request';
import { barsOf, byVehicle, totalsOf } from './sums';
import { type Table, type View, sortedRows, tableOf } from './tables';
import { inWords, rowInWords } from './words';

const WORDS = wordsFor({ language: 'en', units: 'imperial', zone: 'Europe/Helsinki' });

const EMPTY: FleetReport = {
  vehicles: [],
  groups: [],
  drivers: [],
  vehicle_count: 0,
  log_since: null,
};
const VIEW: View = {
  order: [{ key: 'hel/c' }, { key: 'hel/b' }],
  keyForm: 'regions',
  addressOf: ({ lat }) => (lat === 1 ? 'Main Street' : null),
  t: WORDS.t,
};

const read = (query: string) => requestOf(new URLSearchParams(query), '2027-01-03');
const linesOf = ({ rows }: Table) => rows.map(({ values }) => values.join('|'));

it('rows have the order of the page, names, addresses and links', () => {
  const parked = (device: string, lat: number, name: string | null) => ({
    vehicle_id: device,
    device,
    region: 'hel',
    stops: [{ place: { lat, lon: 2, name }, arrival: 5, departure: 8, duration_ms: 3 }],
  });
  const described = { ...parked('b', 1, 'Depot'), name: 'Van 9', group: 'North' };
  const vehicles = [parked('a', 3, null), described, parked('c', 1, null)];
  const table = tableOf(read('report=stops'), { ...EMPTY, vehicles }, VIEW);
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
  expect(linesOf(tableOf(read('report=groups'), { ...EMPTY, groups }, VIEW))).toEqual([
    'Without a group|1|2|3|4',
    'A9|1|2|3|4',
    'A10|1|2|3|4',
  ]);
});

it('periods are weeks from Monday and whole months', () => {
  expect(PERIODS.map((period) => Object.values(daysOf(period, '2027-01-03')).join(' '))).toEqual([
    '2027-01-03 2027-01-03',
    '2027-01-02 2027-01-02',
    '2026-12-28 2027-01-03',
    '2026-12-28 2027-01-03',
    '2026-12-21 2026-12-27',
    '2027-01-01 2027-01-03',
    '2026-12-01 2026-12-31',
  ]);
});

it('an address gives a valid request, whatever it has', () => {
  const request = read('report=x&from=2026-02-30&to=2026-01-01&vehicle=a%2Cb&vehicle=c');
  expect(request).toEqual({
    name: 'trips',
    vehicles: ['a,b', 'c'],
    group: '',
    driver: '',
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
    vehicleCount: 1,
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
  const text = await gpxOf([{ name: '</name>&\u0001', device: 'a', points }]).text();
  expect(text).toContain('<name>&#60;/name&#62;&#38; </name>');
  expect(text).toContain('lat="0.0000001" lon="-180.0000000"');
});

/** One van with two trackers: a trip, a ferry, and on the next day a trip that goes on. */
function vanReport(name = 'Van'): FleetReport {
  const [place, departure] = [{ lat: 1, lon: 2, name: null }, Date.UTC(2027, 0, 1, 21)];
  const ends = { departure, origin: place, arrival: departure + 60_000, destination: place };
  const trip = { ...ends, duration_ms: 60_000, distance_m: 2500, carried: false, estimated: false };
  const open = {
    departure: departure + 3_600_000,
    arrival: null,
    destination: null,
    duration_ms: null,
  };
  const van = { vehicle_id: 'van', region: 'hel', name };
  const vehicles = [
    { ...van, device: 'b', trips: [trip, { ...trip, distance_m: 80_000, carried: true }] },
    { ...van, device: 'c', trips: [{ ...trip, ...open, distance_m: 500 }] },
  ];
  return { ...EMPTY, vehicles };
}
const VAN = tableOf(read(''), vanReport(), VIEW);

it('a van with two trackers has one sum, in which a carried way is no driving', () => {
  expect(linesOf(byVehicle('trips', VAN))).toEqual(['Van|2|60000|3000|80000']);
});

it('the chart has the last seven days of the zone, or the months of a long period', () => {
  const values = (query: string) =>
    barsOf(read(query), vanReport(), WORDS.zone).bars.map(({ value }) => value);
  expect(values('')).toEqual([0, 0, 0, 0, 1, 1, 0]);
  expect(values('from=2026-10-31')).toEqual([0, 0, 0, 2]);
});

it('unknown values are sorted last in both directions', () => {
  const distances = (isDescending: boolean) =>
    sortedRows(VAN.rows, { column: 6, isDescending }).map(({ values }) => values[6]);
  expect(distances(false)).toEqual([500, 2500, null]);
  expect(distances(true)).toEqual([2500, 500, null]);
});

it('a trip that goes on says so, and long times are hours', () => {
  const cells = rowInWords(VAN.rows[2]!.values, VAN.columns, WORDS);
  expect(cells.slice(3, 6)).toEqual(['Under way', '', '']);
  expect(inWords(344.5 * 3_600_000, 'duration', WORDS)).toBe('344 h 30 min');
});

it.each([
  ['es', ';1;2,5;'],
  ['es-MX', ',1,2.5,'],
  ['de-CH', ';1;2.5;'],
])('CSV has the marks of the locale %s', async (locale, numbers) => {
  expect(await csvOf(VAN, { ...WORDS, units: 'metric', locale }).text()).toContain(numbers);
});

it('CSV with semicolons has no formula for a spreadsheet that divides at commas', async () => {
  const table = tableOf(read(''), vanReport('a,=2*3,b'), VIEW);
  expect(await csvOf(table, { ...WORDS, locale: 'de' }).text()).toContain(`"a,'=2*3,b"`);
});

it('XLSX has a filter and sums, and keeps a text that looks like an escape', async () => {
  const table = tableOf(read(''), vanReport('a_x000D_x000a_'), VIEW);
  const book = await xlsxOf(table, ['b_x0041_'], { ...WORDS, units: 'metric' });
  const files = unzipSync(new Uint8Array(await book.arrayBuffer()));
  const texts = strFromU8(files['xl/sharedStrings.xml']!);
  expect(texts).toContain('a_x005F_x000D_x005F_x000a_');
  expect(texts).toContain('b_x005F_x0041_');
  const sheet = strFromU8(files['xl/worksheets/sheet1.xml']!);
  expect(sheet).toMatch(/r="G6"[^>]*><v>3<.*<autoFilter ref="A1:I4"/);
});

it('GPX begins a segment after each stop, also after a silent one', async () => {
  const lats = [0, 1, 1, 2, 3, 4];
  const points = [0, 1, 20, 21, 600, 601].map((minute, at) => ({
    ts: minute * 60_000,
    lat: lats[at]!,
    lon: 0,
  }));
  const [, ...segments] = (await gpxOf([{ name: 'a', device: 'a', points }]).text()).split(
    '<trkseg>',
  );
  expect(segments.map((one) => one.match(/(?<=lat=")\d/g)?.join(''))).toEqual(['011', '12', '234']);
});

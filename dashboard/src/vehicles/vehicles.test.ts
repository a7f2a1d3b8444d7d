import { expect, it } from 'vitest';

import type { DescribedVehicle, Device } from '../api/types';
import { Fleet, search } from '../fleet/fleet';
import { translator } from '../i18n/text';
import type { Table } from '../reports/tables';
import { byGroup, withDescriptions } from '../reports/vehicles';
import { mistakesInWords } from './mistakes';

const DESCRIPTIONS = new Map<string, DescribedVehicle>([
  ['a', { device: 'a', name: 'Van 10', plate: 'ABC-123', group: 'North' }],
  ['b', { device: 'b', name: 'Van 9', group: 'North' }],
  ['new', { device: 'new', name: 'Tipper', group: 'East' }],
]);

const device = (name: string): Device => ({
  device: name,
  region: 'hel',
  state: 'online',
  motion: 'moving',
  since: 0,
  heard: 0,
  fences: [],
  odometer_m: 0,
  position: { ts: 1, lat: 60, lon: 25 },
});

it('vehicles are sorted and found by their descriptions, also before their first position', () => {
  const fleet = new Fleet();
  fleet.replace(['a', 'b', 'c'].map(device));
  fleet.describe(DESCRIPTIONS);
  fleet.addPositions([{ device: 'a', region: 'hel', ts: 2, lat: 61, lon: 25 }]);
  const snapshot = fleet.snapshot.get();
  expect([snapshot.keys, snapshot.silent]).toEqual([['c', 'b', 'a'], ['new']]);
  expect(snapshot.groups).toEqual(['East', 'North']);
  expect(fleet.get('a')?.description?.name).toBe('Van 10');
  expect(search(snapshot, 'abc 123', null)).toEqual(['a']);
  expect(search(snapshot, 'north', null)).toEqual(['b', 'a']);
  fleet.describe(new Map());
  expect(fleet.get('a')?.description).toBeUndefined();
});

it('a report has the names of its vehicles, or the sums of their groups', () => {
  const values = [
    ['a', 'Mon', 5],
    ['a', 'Tue', 2],
    ['b', 'Mon', 1],
    ['c', 'Mon', 4],
  ];
  const table: Table = {
    columns: [
      { title: 'report.vehicle', measure: 'text' },
      { title: 'report.day', measure: 'date' },
      { title: 'report.length', measure: 'distance' },
    ],
    rows: values.map((one) => ({ values: one, link: '' })),
  };
  const rowsOf = ({ rows }: Table) => rows.map((row) => row.values.join());
  expect(rowsOf(withDescriptions(table, DESCRIPTIONS)).slice(1)).toEqual([
    'Van 10,ABC-123,North,Tue,2',
    'Van 9,,North,Mon,1',
    'c,,,Mon,4',
  ]);
  expect(rowsOf(byGroup(table, DESCRIPTIONS, 'none'))).toEqual(['none,1,4', 'North,2,8']);
});

it('the mistakes of a file are said in the language of the user', () => {
  const mistakes = [{ line: 1200, column: 'device', value: 'a', code: 'repeated', first_line: 2 }];
  expect(mistakesInWords({ mistakes, mistake_count: 3 }, translator('de'))).toEqual([
    'Zeile 1200, Spalte device: „a“ steht schon in Zeile 2.',
    'Es gibt 2 weitere Fehler.',
  ]);
});

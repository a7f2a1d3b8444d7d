import { expect, it } from 'vitest';

import type { DescribedVehicle, Device } from '../api/types';
import { Fleet, search } from '../fleet/fleet';
import { translator } from '../i18n/text';
import { mistakeInWords } from '../files/mistakes';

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

it('the mistakes of a file are said in the language of the user', () => {
  const mistake = { line: 1200, column: 'device', value: 'a', detail: 'new', first_line: 2 };
  const said = (code: string) =>
    mistakeInWords({ ...mistake, code }, { device: 'Gerät' }, translator('de'));
  expect(said('repeated')).toBe('Zeile 1200, Spalte Gerät: „a“ steht schon in Zeile 2.');
  expect(said('later')).toBe('new');
});

import { expect, it } from 'vitest';

import type { ExplainedFix, Fence, Trip } from '../api/types';
import { formatter } from '../i18n/format';
import { translator } from '../i18n/text';
import { fromDevice } from './vehicle';
import { resultInWords, sentences, shortly, wayInWords } from './words';

const NOW = 10_000_000;
const fences = [
  {
    type: 'Feature',
    id: 'depot',
    properties: { name: 'Depot 3' },
    geometry: { type: 'Point', coordinates: [0, 0] },
  },
] as Fence[];
const vehicle = (more: object, fix = {}) =>
  fromDevice(
    {
      device: 'Truck 7',
      region: 'hel',
      state: 'online',
      motion: 'moving',
      since: NOW - 7_800_000,
      heard: NOW - 12_000,
      fences: ['depot', 'gone'],
      odometer_m: 0,
      position: { ts: 1, lat: 60, lon: 25, speed_mps: 12, course_deg: 45, ...fix },
      ...more,
    },
    'names',
  );
const said = (of: ReturnType<typeof vehicle>, language: 'en' | 'es' = 'en') => {
  const t = translator(language);
  const format = formatter(language, 'metric', t, () => NOW);
  return [shortly(of, t, format, NOW), ...sentences(of, fences, t, format, NOW)];
};

it('a moving vehicle has a direction, a speed and a place', () => {
  expect(said(vehicle({}))).toEqual([
    '43 km/h',
    'Driving north-east at 43 km/h in Depot 3 and gone.',
    'Last message 12 s ago.',
  ]);
  const unknown = { speed_mps: undefined, course_deg: undefined };
  expect(said(vehicle({ fences: [] }, unknown))[1]).toBe('Driving.');
});

it('a vehicle without speed stands, also before it counts as parked', () => {
  const words = said(vehicle({ fences: [] }, { speed_mps: 0.1 }));
  expect(words.slice(0, 2)).toEqual(['standing', 'Standing.']);
});

it('a parked vehicle stays parked while its tracker is offline', () => {
  const [short, first, second] = said(vehicle({ motion: 'parked', state: 'offline', fences: [] }));
  expect(short).toBe('parked for 2 h 10 min, tracker asleep');
  expect(first).toMatch(/^Parked since /);
  expect(second).toBe('The tracker is asleep or offline. Its last message came 12 s ago.');
});

it('a trip is named after its places', () => {
  const depot = [{ ...fences[0]!, properties: { name: 'Depot 3', radius_m: 100 } }];
  const [start, away] = [0, 1].map((lat) => ({ ts: 0, lat, lon: 0 }));
  const way = (end: Trip['end']) =>
    wayInWords(
      { start: start!, end, distance_m: 0, stop_s: null } as Trip,
      depot,
      translator('en'),
    );
  expect([away!, start!, null].map(way)).toEqual([
    'Depot 3 to 1.00000, 0.00000',
    'Depot 3 to Depot 3',
    'On the way from Depot 3',
  ]);
});

it('a parked or silent vehicle says since when', () => {
  const [short, first] = said(vehicle({ motion: 'parked', fences: [] }));
  expect(short).toBe('parked for 2 h 10 min');
  expect(first).toMatch(/^Parked since .+ \(2 h 10 min\)\.$/);
  expect(said(vehicle({ state: 'offline', heard: NOW - 3_600_000 }))[1]).toBe(
    'Offline for 1 h, last seen in Depot 3 and gone.',
  );
  expect(said(vehicle({}), 'es')[1]).toBe('Circula hacia el noreste a 43 km/h en Depot 3 y gone.');
});

it('the result of a fix has the values that decided', () => {
  const t = translator('es');
  const format = formatter('es', 'metric', t, () => NOW);
  const fix = (result: ExplainedFix['result'], minute: number, lat: number, reason?: string) => ({
    result,
    reason,
    heard: 0,
    ts: minute * 60_000,
    lat,
    lon: 25,
    detail: '',
  });
  const fixes = [
    fix('reported', 0, 60),
    fix('filtered', 4, 60.00018),
    fix('late', 1, 60),
    fix('rejected', 5, 61, 'outlier'),
    fix('rejected', 9, 60, 'future'),
    fix('reported', 6, 60),
  ];
  const words = fixes.map((one, at) => resultInWords(one, fixes.slice(0, at), t, format));
  expect(words.map((text) => text.replace(/\s/g, ' '))).toEqual([
    'La posición se publicó.',
    'Filtrada: a solo 20 m de la última posición publicada.',
    'Tardía: 3 min más antigua que una posición que ya había llegado.',
    'Rechazada: el vehículo no puede haber recorrido 111 km en 1 min.',
    'Rechazada: la hora está adelantada 9 min.',
    'Publicada: a 0 m de la última posición publicada, 6 min después.',
  ]);
});

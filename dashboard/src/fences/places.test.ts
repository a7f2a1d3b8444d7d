import type { Geometry } from 'geojson';
import { expect, it } from 'vitest';

import type { Fence } from '../api/types';
import { townsOf } from '../geo/towns';
import { formatter } from '../i18n/format';
import { translator } from '../i18n/text';
import { isAtSite, isInFence, nameOrCoordinates, nearTown, placeName } from './places';

const fence = (id: string, geometry: Geometry, properties = {}): Fence => ({
  type: 'Feature',
  id,
  geometry,
  properties,
});
const ring = (west: number, south: number, east: number, north: number) => [
  [west, south],
  [east, south],
  [east, north],
  [west, north],
  [west, south],
];
const FENCES = [
  fence('town', {
    type: 'Polygon',
    coordinates: [ring(24, 60, 26, 62), ring(25.5, 61.5, 25.8, 61.8)],
  }),
  fence('depot', { type: 'Point', coordinates: [25, 61] }, { name: 'Depot North', radius_m: 200 }),
  fence(
    'road',
    { type: 'LineString', coordinates: ring(25, 61, 25.001, 61.001) },
    { buffer_m: 20 },
  ),
  fence('strait', { type: 'Point', coordinates: [180, 0] }, { radius_m: 50_000 }),
];
const name = (lon: number, lat: number) => placeName({ lon, lat }, FENCES);

it('the smallest area or circle names a place', () => {
  expect([name(25, 61), name(25, 61.002), name(27, 61)]).toEqual(['Depot North', 'town', null]);
  expect(isInFence({ lon: 25, lat: 61 }, 'town', FENCES)).toBe(true);
  expect(isInFence({ lon: 24.5, lat: 61 }, 'depot', FENCES)).toBe(false);
});

it('a hole is outside, and has only its coordinates', () => {
  expect(nameOrCoordinates({ lon: 25.6, lat: 61.6 }, FENCES)).toBe('61.60000, 25.60000');
});

it('a fence reaches across the meridian of 180°', () => {
  expect([name(179.9, 0), name(-179.9, 0), name(-179, 0)]).toEqual(['strait', 'strait', null]);
});

it('a place in a town may still need a name of its own', () => {
  expect([25, 24.5, 27].map((lon) => isAtSite({ lon, lat: 61 }, FENCES))).toEqual([
    true,
    false,
    false,
  ]);
});

it.each([
  [25, 60, 'in Port'],
  [25.04, 59.98, '3.1 km south-east of Port'],
  [25.9, 60, '12.4 km south-west of Hill'],
  [-179.9, 0, '22.2 km east of Isle'],
  [0, 60, null],
])('the nearest town names %d, %d', (lon, lat, words) => {
  const towns = townsOf({
    names: 'Port\nHill\nIsle',
    lon: [25_000, 1000, 153_900],
    lat: [60_000, 60_100, 0],
    population: [1, 1, 1],
  });
  const t = translator('en');
  expect(nearTown({ lon, lat }, towns, t, formatter('en', 'metric', t))).toBe(words);
});

it('a site nearby says more than a town', () => {
  const t = translator('en');
  const words = (lat: number) =>
    nearTown(
      { lon: 25, lat },
      [{ name: 'Hill', at: [25, 60.99] }],
      t,
      formatter('en', 'metric', t),
      FENCES,
    );
  expect([60.997, 60.98].map(words)).toEqual(['near Depot North', 'in Hill']);
});

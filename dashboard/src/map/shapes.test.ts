import type { Polygon } from 'geojson';
import { expect, it } from 'vitest';

import { shapesOf, trailShapes } from './shapes';

const fence = (id: string, geometry: object, properties = {}) =>
  ({ type: 'Feature', id, geometry, properties }) as never;

it('each kind of fence has its shape, and one label', () => {
  const line = {
    type: 'LineString',
    coordinates: [
      [0, 0],
      [1, 0],
    ],
  };
  const circle = { type: 'Point', coordinates: [25, 60] };
  const shapes = shapesOf([
    fence('a', circle, { radius_m: 100, name: 'Depot' }),
    fence('b', line, { buffer_m: 50 }),
    fence(
      'c',
      { type: 'GeometryCollection', geometries: [line, circle] },
      { buffer_m: 5, radius_m: 5 },
    ),
  ]);
  expect(shapes.areas.features.map(({ geometry }) => geometry.type)).toEqual([
    'Polygon',
    'Polygon',
  ]);
  expect(shapes.corridors.features).toHaveLength(2);
  expect(shapes.labels.features.map(({ properties }) => properties?.['name'])).toEqual([
    'Depot',
    'b',
    'c',
  ]);
});

it('a corridor is as wide as its metres: 100 m at the equator, zoom 15', () => {
  const line = {
    type: 'LineString',
    coordinates: [
      [0, 0],
      [1, 0],
    ],
  };
  const [corridor] = shapesOf([fence('b', line, { buffer_m: 50 })]).corridors.features;
  const metresPerPixel = 40_075_016.686 / (512 * 2 ** 15);
  expect((corridor?.properties?.['width'] as number) * 2 ** 15).toBeCloseTo(100 / metresPerPixel);
});

it('a fence and a trail over 180° do not go around the world', () => {
  const fiji = [
    [177, -19],
    [-178, -19],
    [-178, -16],
    [177, -19],
  ];
  const { areas, corridors, labels } = shapesOf([
    fence('a', { type: 'Polygon', coordinates: [fiji] }),
    fence('b', { type: 'LineString', coordinates: fiji.slice(0, 2) }, { buffer_m: 50 }),
  ]);
  const flat = [
    [177, -19],
    [182, -19],
  ];
  const ring = areas.features[0]!.geometry as Polygon;
  expect(ring.coordinates[0]!.slice(0, 2)).toEqual(flat);
  expect(corridors.features[0]!.geometry).toMatchObject({ coordinates: flat });
  expect(labels.features[0]!.geometry).toMatchObject({ coordinates: [179.5, -17.5] });
  const points = fiji
    .slice(0, 2)
    .map((at) => ({ at: at as [number, number], time: '', isCarried: false }));
  expect(trailShapes(points).trail.features[0]!.geometry).toMatchObject({ coordinates: flat });
});

it('a carried part of a way is a line of its own, which joins its neighbours', () => {
  const { trail } = trailShapes(
    [false, false, true, true, false].map((isCarried, lon) => ({
      at: [lon, 0],
      time: '',
      isCarried,
    })),
  );
  const parts = trail.features.map(({ properties, geometry }) => [
    properties!['isCarried'],
    (geometry as GeoJSON.LineString).coordinates.map(([lon]) => lon),
  ]);
  expect(parts).toEqual([
    [false, [0, 1]],
    [true, [1, 2, 3]],
    [false, [3, 4]],
  ]);
});

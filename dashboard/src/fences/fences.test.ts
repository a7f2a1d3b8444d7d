import type { Geometry } from 'geojson';
import { describe, expect, it } from 'vitest';

import type { Fence } from '../api/types';
import {
  cornersOf,
  draftOf,
  fromLines,
  shapeOf,
  slug,
  toFence,
  toLines,
  withCorners,
  zoneOf,
} from './draft';
import { isDrawable, readFile } from './file';
import { locate } from './mistake';

const RING = [
  [24, 60],
  [25, 60],
  [25, 61],
  [24, 60],
];
const yard: Fence = {
  type: 'Feature',
  id: 'yard',
  properties: { name: 'Yard', colour: 'red' },
  geometry: { type: 'Polygon', coordinates: [RING] },
};

describe('a draft', () => {
  it('gives the stored fence back, with unknown properties and without empty ones', () => {
    const draft = draftOf(yard);
    draft.properties['dwell_s'] = '';
    draft.properties['devices'] = [];
    expect(toFence(draft)).toEqual(yard);
  });

  it('keeps the empty properties of another program', () => {
    const fence = { ...yard, properties: { name: 'Yard', owner: null, note: '', tags: [] } };
    expect(toFence(draftOf(fence))).toEqual(fence);
  });

  it('keeps hours that are no list of texts, as the node does', () => {
    for (const hours of ['Mon-Fri 07:00-18:00', [7, 18], { mon: '7-18' }]) {
      const fence = { ...yard, properties: { schedule: { hours } } };
      expect(toFence(draftOf(fence))).toEqual(fence);
    }
  });

  it('has lists without the spaces and empty lines that were typed', () => {
    const draft = draftOf(yard);
    draft.properties['devices'] = ['truck-1 ', 'truck-2', ''];
    draft.properties['schedule'] = { time_zone: 'UTC', hours: ['07:00-18:00', ''] };
    expect(toFence(draft).properties).toMatchObject({
      devices: ['truck-1', 'truck-2'],
      schedule: { time_zone: 'UTC', hours: ['07:00-18:00'] },
    });
  });

  it('keeps hours without a time zone in UTC', () => {
    expect(zoneOf({ hours: ['07:00-18:00'] }, 'Europe/Oslo')).toBe('UTC');
    expect(zoneOf({ time_zone: 'Asia/Tokyo' }, 'Europe/Oslo')).toBe('Asia/Tokyo');
    expect(zoneOf(undefined, 'Europe/Oslo')).toBe('Europe/Oslo');
  });

  it('has corners as text, latitude first, and takes them back', () => {
    const corners = cornersOf(yard.geometry);
    expect(toLines(corners)).toBe(
      '60.000000, 24.000000\n60.000000, 25.000000\n61.000000, 25.000000',
    );
    expect(withCorners('polygon', fromLines(toLines(corners))!)).toEqual(yard.geometry);
    for (const wrong of ['60', '60, 24, 3', '91, 0', 'north, 4'])
      expect(fromLines(wrong)).toBeNull();
  });

  it('with too few corners has no geometry', () => {
    expect(withCorners('polygon', RING.slice(0, 2))).toBeNull();
    expect(withCorners('corridor', RING.slice(0, 1))).toBeNull();
    expect(withCorners('circle', [])).toBeNull();
  });

  it('with a hole, or over 180°, is not drawn by its corners', () => {
    const holed: Geometry = { type: 'Polygon', coordinates: [RING, RING] };
    expect([shapeOf(yard.geometry), shapeOf(holed)]).toEqual(['polygon', 'other']);
    const over180 = [179, -179].map((lon) => [lon, 0]);
    expect(shapeOf({ type: 'LineString', coordinates: over180 })).toBe('other');
  });

  it('gets an id from its name that no other fence has', () => {
    expect(slug('Depósito 3 / Sur', new Set())).toBe('deposito-3-sur');
    expect(slug('Depot', new Set(['depot', 'depot-2']))).toBe('depot-3');
    expect(slug('港', new Set())).toBe('fence');
  });
});

describe('a mistake', () => {
  it('is at the corner, the ring or the property that the node names', () => {
    expect(locate('', '/features/0/geometry/coordinates/0/2', [yard]).at).toEqual([[25, 61]]);
    expect(locate('', '/geometry/coordinates/0/2/1', [yard]).at).toEqual([[25, 61]]);
    expect(locate('', '/features/0/geometry/coordinates/0', [yard]).at).toEqual(RING);
    expect(locate('', '/features/0/properties/schedule/hours/0', [yard]).property).toBe('schedule');
    expect(locate('', '/features/3/id', [yard])).toMatchObject({
      property: 'id',
      feature: 3,
      at: [],
    });
  });

  it('may have no place', () => {
    for (const field of [undefined, '/', 'id_property', '/features/9/geometry/coordinates/0']) {
      expect(locate('wrong', field, [yard])).toMatchObject({
        detail: 'wrong',
        at: [],
        property: null,
      });
    }
  });
});

describe('a file', () => {
  const read = (value: unknown) => readFile('a.geojson', JSON.stringify(value), new Blob());

  it('without ids offers the properties that tell its fences apart', () => {
    const fence = (name: string) => ({
      ...yard,
      id: undefined,
      properties: { name, kind: 'a', list: [] },
    });
    const file = read({ type: 'FeatureCollection', features: [fence('x'), fence('y')] });
    expect([file.needsIds, file.idProperties]).toEqual([true, ['name']]);
    expect(read({ type: 'FeatureCollection', features: [yard] }).needsIds).toBe(false);
  });

  it('may have geometries that no map can show', () => {
    const point = (...coordinates: unknown[]) => ({ type: 'Point', coordinates }) as Geometry;
    const ring = { type: 'Polygon', coordinates: [[[2776000, 8437000]]] } as Geometry;
    // ArcGIS writes rings in place of coordinates.
    const esri = { rings: [RING] } as never;
    const wrong = [null, undefined, esri, ring, point(), point('24', '60'), point(24, 91)];
    expect(wrong.filter(isDrawable)).toEqual([]);
    const parts: Geometry = { type: 'GeometryCollection', geometries: [yard.geometry] };
    expect([yard.geometry, point(24, 60, 5), parts].every(isDrawable)).toBe(true);
  });

  it('with one fence becomes a collection, and others go to the node as they are', () => {
    expect(JSON.parse(read(yard).body as string)).toEqual({
      type: 'FeatureCollection',
      features: [yard],
    });
    expect(readFile('a.kml', '<kml/>', new Blob(['<kml/>'])).body).toBeInstanceOf(Blob);
    for (const value of [null, 5, [], { features: 3 }]) expect(read(value).fences).toEqual([]);
  });
});

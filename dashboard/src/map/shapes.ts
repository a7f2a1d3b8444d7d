// Fences and trails as shapes for the map: circles become polygons, corridors keep their line and
// get a width.

import type { Feature, FeatureCollection, Geometry, Polygon, Position } from 'geojson';

import type { Fence } from '../api/types';
import { idOf, nameOf } from '../fences/draft';
import type { TrailPoint } from '../fleet/trail';
import { boxOfFence, circleRing } from '../geo/geo';
import { flattenFence, unwrap } from './antimeridian';

/** Metres around the equator, and pixels around the world at zoom 0. */
const EQUATOR_M = 40_075_016.686;
const WORLD_PX = 512;

export interface FenceShapes {
  areas: FeatureCollection;
  corridors: FeatureCollection;
  labels: FeatureCollection;
}

const collection = (features: Feature[]): FeatureCollection => ({
  type: 'FeatureCollection',
  features,
});

const propertiesOf = (fence: Fence) => ({
  id: idOf(fence),
  name: nameOf(fence),
  isPlace: fence.properties?.['place_only'] === true,
});

export function shapesOf(fences: Fence[]): FenceShapes {
  const parts = fences.flatMap((fence) =>
    partsOf(fence.geometry).map((part) => ({ fence, geometry: flattenFence(part) })),
  );
  const areas: Feature[] = [];
  const corridors: Feature[] = [];
  for (const { fence, geometry } of parts) {
    const properties = propertiesOf(fence);
    if (geometry.type === 'LineString' || geometry.type === 'MultiLineString') {
      const width = widthAtZoom0(Number(fence.properties?.['buffer_m'] ?? 0), geometry.coordinates);
      corridors.push({ type: 'Feature', properties: { ...properties, width }, geometry });
    } else {
      areas.push({ type: 'Feature', properties, geometry: areaOf(geometry, fence) });
    }
  }
  return {
    areas: collection(areas),
    corridors: collection(corridors),
    labels: collection(fences.flatMap(label)),
  };
}

/** The way of a vehicle in driven and carried parts, and its points with their times. */
export function trailShapes(
  points: TrailPoint[],
): Record<'trail' | 'trailPoints', FeatureCollection> {
  const line = unwrap(points.map(({ at }) => at));
  const ways: Feature[] = [];
  for (let first = 0, last = 1; last < points.length; last += 1) {
    const { isCarried } = points[last]!;
    if (points[last + 1]?.isCarried === isCarried) continue;
    const geometry: Geometry = { type: 'LineString', coordinates: line.slice(first, last + 1) };
    ways.push({ type: 'Feature', properties: { isCarried }, geometry });
    first = last;
  }
  const times = points.map(({ at, time }): Feature => ({
    type: 'Feature',
    properties: { time },
    geometry: { type: 'Point', coordinates: at },
  }));
  return { trail: collection(ways), trailPoints: collection(times) };
}

const partsOf = (geometry: Geometry): Geometry[] =>
  geometry.type === 'GeometryCollection' ? geometry.geometries.flatMap(partsOf) : [geometry];

function areaOf(geometry: Geometry, fence: Fence): Geometry {
  if (geometry.type !== 'Point') return geometry;
  const ring = circleRing(geometry.coordinates, Number(fence.properties?.['radius_m'] ?? 0));
  return { type: 'Polygon', coordinates: [ring] } satisfies Polygon;
}

/**
 * The width of a corridor in pixels at zoom 0. It doubles with each zoom level, as the map does, so
 * the line always has its true width.
 */
function widthAtZoom0(bufferM: number, coordinates: unknown[]): number {
  const [, lat] = coordinates.flat(Infinity) as Position;
  return (2 * bufferM * WORLD_PX) / (EQUATOR_M * Math.cos((lat! * Math.PI) / 180));
}

function label(fence: Fence): Feature[] {
  const box = boxOfFence({ ...fence, geometry: flattenFence(fence.geometry) });
  if (!box) return [];
  const middle = [(box[0] + box[2]) / 2, (box[1] + box[3]) / 2];
  const properties = propertiesOf(fence);
  return [{ type: 'Feature', properties, geometry: { type: 'Point', coordinates: middle } }];
}

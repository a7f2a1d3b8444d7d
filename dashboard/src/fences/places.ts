// The names of places: a position is named after the smallest fence around it, or else after
// a site nearby or the nearest town.

import type { Geometry, Position } from 'geojson';

import type { Fence, Trip } from '../api/types';
import { type Box, bearingDeg, boxOfFence, distanceM } from '../geo/geo';
import { type Landmark, nearestOf } from '../geo/towns';
import type { Format } from '../i18n/format';
import type { Translate } from '../i18n/text';
import { flattenFence } from '../map/antimeridian';
import { idOf, nameOf } from './draft';

/** A fence with a longer diagonal is a district or a town, and no single site. */
const SITE_MAX_M = 2000;
/** A site or a town that is farther away says nothing about a place. */
const SITE_REACH_M = 400;
const TOWN_REACH_M = 300_000;
/** So near to its middle, a place is in the town. */
const TOWN_RADIUS_M = 1500;
const SIDES = ['n', 'ne', 'e', 'se', 's', 'sw', 'w', 'nw'] as const;

export interface Place {
  lat: number;
  lon: number;
}

interface Area {
  fence: Fence;
  box: Box;
}

/** The areas and circles of each list of fences, the smallest first. */
const sorted = new WeakMap<Fence[], Area[]>();

function areasOf(fences: Fence[]): Area[] {
  let areas = sorted.get(fences);
  if (!areas) {
    const size = ({ box }: Area) => (box[2] - box[0]) * (box[3] - box[1]);
    areas = fences
      .flatMap((stored) => {
        const fence = { ...stored, geometry: flattenFence(stored.geometry) };
        const box = boxOfFence(fence);
        return box ? [{ fence, box }] : [];
      })
      .sort((a, b) => size(a) - size(b));
    sorted.set(fences, areas);
  }
  return areas;
}

/** A ray from a point inside a polygon crosses its rings, with the holes, an odd number of times. */
function isInRings(rings: Position[][], lon: number, lat: number): boolean {
  let isInside = false;
  for (const ring of rings as [number, number][][]) {
    for (let at = 1; at < ring.length; at += 1) {
      const [[lonA, latA], [lonB, latB]] = [ring[at - 1]!, ring[at]!];
      if (latA > lat === latB > lat) continue;
      if (lon < lonA + ((lat - latA) / (latB - latA)) * (lonB - lonA)) isInside = !isInside;
    }
  }
  return isInside;
}

function covers(geometry: Geometry, radiusM: number, lon: number, lat: number): boolean {
  switch (geometry.type) {
    case 'Point':
      return distanceM(geometry.coordinates, [lon, lat]) <= radiusM;
    case 'Polygon':
      return isInRings(geometry.coordinates, lon, lat);
    case 'MultiPolygon':
      return geometry.coordinates.some((rings) => isInRings(rings, lon, lat));
    case 'GeometryCollection':
      return geometry.geometries.some((part) => covers(part, radiusM, lon, lat));
    default:
      // A corridor is a way, and no place.
      return false;
  }
}

function isIn({ fence, box }: Area, { lon, lat }: Place): boolean {
  if (lat < box[1] || lat > box[3]) return false;
  const radiusM = Number(fence.properties?.['radius_m'] ?? 0);
  // The longitudes of a fence across the meridian of 180° go on beyond it.
  return [lon, lon + 360, lon - 360].some(
    (east) => box[0] <= east && east <= box[2] && covers(fence.geometry, radiusM, east, lat),
  );
}

/** Null outside of all areas and circles. */
export function placeName(place: Place, fences: Fence[]): string | null {
  const found = areasOf(fences).find((area) => isIn(area, place));
  return found ? nameOf(found.fence) : null;
}

/** Whether a fence has the size of a depot or of a customer's yard. */
const isSite = ({ box }: Area) => distanceM(box.slice(0, 2), box.slice(2)) <= SITE_MAX_M;

export const isAtSite = (place: Place, fences: Fence[]): boolean =>
  areasOf(fences).some((area) => isIn(area, place) && isSite(area));

/** The middles of the sites of each list of fences, from south to north. */
const middles = new WeakMap<Fence[], Landmark[]>();

function sitesOf(fences: Fence[]): Landmark[] {
  let sites = middles.get(fences);
  if (!sites) {
    sites = areasOf(fences)
      .filter(isSite)
      .map(({ fence, box }): Landmark => ({
        name: nameOf(fence),
        at: [(box[0] + box[2]) / 2, (box[1] + box[3]) / 2],
      }))
      .sort((a, b) => a.at[1] - b.at[1]);
    middles.set(fences, sites);
  }
  return sites;
}

/** Such as "near Depot 3", "in Austin" or "3 km east of Austin"; null far from everything. */
export function nearTown(
  { lon, lat }: Place,
  towns: Landmark[],
  t: Translate,
  format: Format,
  fences: Fence[] = [],
) {
  const site = nearestOf(sitesOf(fences), [lon, lat], SITE_REACH_M);
  if (site) return t('place.near', { name: site.name });
  const town = nearestOf(towns, [lon, lat], TOWN_REACH_M);
  if (!town) return null;
  const metres = distanceM(town.at, [lon, lat]);
  if (metres <= TOWN_RADIUS_M) return t('place.in', { name: town.name });
  const side = SIDES[Math.round(bearingDeg(town.at, [lon, lat]) / 45) % SIDES.length]!;
  return t(`town.${side}`, { distance: format.distance(metres), town: town.name });
}

export const isInFence = (place: Place, id: string, fences: Fence[]): boolean =>
  areasOf(fences).some((area) => idOf(area.fence) === id && isIn(area, place));

export const coordinates = ({ lat, lon }: Place): string => `${lat.toFixed(5)}, ${lon.toFixed(5)}`;

/** Words for a place, such as its street address; null if none are known. */
export type AddressOf = (place: Place) => string | null;

/** The name of the fence around a place, or else its address, or else its coordinates. */
export const nameOrCoordinates = (place: Place, fences: Fence[], addressOf?: AddressOf): string =>
  placeName(place, fences) ?? addressOf?.(place) ?? coordinates(place);

/** The ends of trips that no fence names. */
export const unnamedEnds = (trips: Trip[], fences: Fence[]): Place[] =>
  trips
    .flatMap(({ start, end }) => (end ? [start, end] : [start]))
    .filter((place) => placeName(place, fences) === null);

// A fence while it is drawn or edited. The three shapes of the form are GeoJSON geometries: a
// polygon, a point with a radius, a line with a width.

import type { Geometry, Position } from 'geojson';

import type { Fence } from '../api/types';
import { flattenFence } from '../map/antimeridian';

/** A rectangle is a way to draw a polygon. */
export type Shape = 'polygon' | 'rectangle' | 'circle' | 'corridor' | 'other';

export interface Draft {
  /** The stored fence, or null for a new one. */
  stored: Fence | null;
  id: string;
  geometry: Geometry | null;
  properties: Record<string, unknown>;
}

/** Metres of a new circle or corridor until its user chooses others. */
export const RADIUS_M = 300;
export const BUFFER_M = 50;

export const idOf = (fence: Fence) => String(fence.id ?? fence.properties?.['id'] ?? '');
export const nameOf = (fence: Fence) => String(fence.properties?.['name'] || idOf(fence));

export function shapeOf(geometry: Geometry | null): Shape {
  // The tools for drawing know no longitudes beyond 180°.
  if (geometry && flattenFence(geometry) !== geometry) return 'other';
  switch (geometry?.type) {
    case 'Polygon':
      // Holes have no handles on the map.
      return geometry.coordinates.length === 1 ? 'polygon' : 'other';
    case 'Point':
      return 'circle';
    case 'LineString':
      return 'corridor';
    default:
      return 'other';
  }
}

export const draftOf = (fence: Fence): Draft => ({
  stored: fence,
  id: idOf(fence),
  geometry: fence.geometry,
  properties: { ...fence.properties },
});

export function newDraft(): Draft {
  return { stored: null, id: '', geometry: null, properties: {} };
}

/** An id from a name: it stands in topics, so it has only plain characters. */
export function slug(name: string, taken: ReadonlySet<string>): string {
  const plain = name.normalize('NFKD').replace(/\p{M}/gu, '').toLowerCase();
  const base = plain.replace(/[^a-z0-9]+/g, '-').replace(/^-+|-+$/g, '') || 'fence';
  let id = base;
  for (let count = 2; taken.has(id); count += 1) id = `${base}-${count}`;
  return id;
}

/** A name for a new fence, such as "Fence 3", that no other one has. */
export function proposedName(fences: Fence[], nameWith: (number: string) => string): string {
  const taken = new Set(fences.map(nameOf));
  let number = 1;
  while (taken.has(nameWith(String(number)))) number += 1;
  return nameWith(String(number));
}

/** The hours of a fence. */
export interface Schedule {
  hours?: string[];
  time_zone?: string;
}

/** The time zone of these hours. Stored ones without a zone are in UTC, and new ones local. */
export const zoneOf = (schedule: Schedule | undefined, local: string): string =>
  schedule ? (schedule.time_zone ?? 'UTC') : local;

/** Null unless the hours are a list of texts. The node keeps any other value without effect. */
export function hoursOf(schedule: Schedule | null | undefined): string[] | null {
  const hours = schedule?.hours;
  return Array.isArray(hours) && hours.every((one) => typeof one === 'string') ? hours : null;
}

/** A list as it was typed, which may have spaces around commas, or end with an empty line. */
const tidy = (list: string[]) => list.map((part) => part.trim()).filter(Boolean);

function withTidyLists(properties: Record<string, unknown>): Record<string, unknown> {
  const tidied = { ...properties };
  for (const name of ['devices', 'regions']) {
    if (Array.isArray(tidied[name])) tidied[name] = tidy(tidied[name]);
  }
  const schedule = tidied['schedule'] as Schedule | null | undefined;
  const hours = hoursOf(schedule);
  if (hours) tidied['schedule'] = { ...schedule, hours: tidy(hours) };
  return tidied;
}

/** The GeoJSON of a draft, without the properties that its user has left empty. */
export function toFence(draft: Draft): Fence {
  const isEmpty = (value: unknown) =>
    value === '' || value === null || (Array.isArray(value) && !value.length);
  const isStored = (name: string, value: unknown) =>
    JSON.stringify(value) === JSON.stringify(draft.stored?.properties?.[name]);
  const isGiven = ([name, value]: [string, unknown]) =>
    value !== undefined && (!isEmpty(value) || isStored(name, value));
  const properties = withTidyLists(draft.properties);
  return {
    ...draft.stored,
    type: 'Feature',
    id: draft.id,
    geometry: draft.geometry!,
    properties: Object.fromEntries(Object.entries(properties).filter(isGiven)),
  };
}

/** Positions as text, one `latitude, longitude` on each line, as other maps copy them. */
export const toLines = (positions: Position[]) =>
  positions.map(([lon, lat]) => `${lat!.toFixed(6)}, ${lon!.toFixed(6)}`).join('\n');

/** The positions of such a text; null if a line is none. */
export function fromLines(text: string): Position[] | null {
  const lines = text.split('\n').filter((line) => line.trim());
  const positions = lines.map((line) => {
    const numbers = line
      .split(/[,;\s]+/)
      .filter(Boolean)
      .map(Number);
    const [lat, lon] = numbers as [number, number];
    const isPlace = numbers.length === 2 && Math.abs(lat) <= 90 && Math.abs(lon) <= 180;
    return isPlace ? [lon, lat] : null;
  });
  return positions.includes(null) ? null : (positions as Position[]);
}

/** The corners that a person sets: those of a ring without the repeated first one. */
export function cornersOf(geometry: Geometry | null): Position[] {
  if (geometry?.type === 'Polygon') return geometry.coordinates[0]!.slice(0, -1);
  if (geometry?.type === 'LineString') return geometry.coordinates;
  return geometry?.type === 'Point' ? [geometry.coordinates] : [];
}

/** The geometry of `shape` with these corners; null if there are too few. */
export function withCorners(shape: Shape, corners: Position[]): Geometry | null {
  if (shape === 'circle') return corners[0] ? { type: 'Point', coordinates: corners[0] } : null;
  if (shape === 'corridor')
    return corners.length > 1 ? { type: 'LineString', coordinates: corners } : null;
  if (corners.length < 3) return null;
  return { type: 'Polygon', coordinates: [[...corners, corners[0]!]] };
}

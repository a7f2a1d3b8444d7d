// The marker of a vehicle: its look, and the layers that draw it.

import type { ExpressionSpecification, LayerSpecification } from 'maplibre-gl';

import type { Status } from '../fleet/vehicle';
import { pictureOf } from '../vehicles/pictures';
import type { Palette } from './theme';

/** Small markers have their names from this zoom on, and large ones always. */
const NAMES_ZOOM = 12.5;
const TURN_DEG = 5;
/** MapLibre takes the weight from the first name, and the browser knows only the second. */
const BOLD_FONT = ['Meridian Bold', 'sans-serif'];

export interface Marker {
  /** The name of a picture of `icons`. */
  icon: string;
  isLarge: boolean;
  /** Absent if the vehicle stands, or its direction is unknown. */
  course?: number;
}

export const CRITICAL_MARKER: Marker = { icon: 'critical', isLarge: true };

const turned = (status: Status, courseDeg: number | null) =>
  status === 'moving' && courseDeg !== null
    ? { course: Math.round(courseDeg / TURN_DEG) * TURN_DEG }
    : {};

export const smallMarker = (status: Status, courseDeg: number | null): Marker => ({
  icon: status === 'moving' && courseDeg === null ? 'moving-anywhere' : status,
  isLarge: false,
  ...turned(status, courseDeg),
});

export const largeMarker = (status: Status, courseDeg: number | null, icon?: string): Marker => ({
  icon: `${status}-${pictureOf(icon)}`,
  isLarge: true,
  ...turned(status, courseDeg),
});

const isLarge: ExpressionSpecification = ['==', ['get', 'isLarge'], true];
const isCritical: ExpressionSpecification = ['==', ['get', 'icon'], CRITICAL_MARKER.icon];
const name: ExpressionSpecification = ['get', 'name'];

/** A large marker stays upright, and a point on its edge shows the direction. */
const headings = (source: string): LayerSpecification => ({
  id: `${source}-headings`,
  type: 'symbol',
  source,
  filter: ['all', isLarge, ['has', 'course']],
  layout: {
    'icon-image': 'heading',
    'icon-rotate': ['get', 'course'],
    'icon-allow-overlap': true,
    'icon-ignore-placement': true,
  },
});

/** The layers of the source `vehicles`, without its clusters. */
export function fleetLayers(palette: Palette): LayerSpecification[] {
  const source = 'vehicles';
  const text = { 'text-font': BOLD_FONT, 'text-size': 12 };
  const paint = {
    'text-color': palette.name,
    'text-halo-color': palette.halo,
    'text-halo-width': 2,
  };
  const icon = { 'icon-image': '{icon}', 'icon-allow-overlap': true };
  return [
    {
      id: 'small-vehicles',
      type: 'symbol',
      source,
      filter: ['==', ['get', 'isLarge'], false],
      layout: {
        ...icon,
        ...text,
        'icon-rotate': ['number', ['get', 'course'], 0],
        'icon-ignore-placement': true,
        'text-field': ['step', ['zoom'], '', NAMES_ZOOM, name],
        'text-anchor': 'top',
        'text-offset': [0, 1],
        'text-optional': true,
      },
      paint,
    },
    headings(source),
    // Upper layers are placed first, so each name finds a side that no marker covers.
    {
      id: 'vehicle-names',
      type: 'symbol',
      source,
      filter: isLarge,
      layout: {
        ...text,
        'text-field': name,
        'text-variable-anchor': ['top', 'bottom', 'left', 'right'],
        'text-radial-offset': 1.9,
        'text-padding': 0,
      },
      paint,
    },
    {
      id: 'vehicles',
      type: 'symbol',
      source,
      filter: isLarge,
      layout: { ...icon, 'icon-padding': 0 },
    },
  ];
}

/** The layers of vehicles that stand out: each has a ring, and a name that nothing hides. */
export function ringedLayers(source: string, palette: Palette): LayerSpecification[] {
  const color: ExpressionSpecification = ['case', isCritical, palette.alert, palette.chosen];
  return [
    {
      id: `${source}-rings`,
      type: 'circle',
      source,
      paint: {
        'circle-radius': 27,
        'circle-color': color,
        'circle-opacity': 0.2,
        'circle-stroke-width': 2,
        'circle-stroke-color': color,
      },
    },
    headings(source),
    {
      id: source,
      type: 'symbol',
      source,
      layout: {
        'symbol-sort-key': ['case', isCritical, 1, 0],
        'icon-image': '{icon}',
        'icon-allow-overlap': true,
        'text-field': name,
        'text-font': BOLD_FONT,
        'text-size': 14,
        'text-anchor': 'top',
        'text-offset': [0, 2.2],
        'text-allow-overlap': true,
      },
      paint: { 'text-color': color, 'text-halo-color': palette.halo, 'text-halo-width': 2 },
    },
  ];
}

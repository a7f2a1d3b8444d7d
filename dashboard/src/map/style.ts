// The layers of the map, from the sea up to the chosen vehicle.

import type { FeatureCollection } from 'geojson';
import type {
  DataDrivenPropertyValueSpecification,
  ExpressionSpecification,
  GeoJSONSourceSpecification,
  LayerSpecification,
  StyleSpecification,
} from 'maplibre-gl';

import type { Palette, Theme } from './theme';
import { PALETTES } from './theme';

export const NOTHING: FeatureCollection = { type: 'FeatureCollection', features: [] };
/**
 * Up to this zoom, groups of near vehicles are counted together. Smaller groups can be told apart.
 */
const CLUSTERS = { cluster: true, clusterMaxZoom: 12, clusterRadius: 36, clusterMinPoints: 4 };
const NAMES_ZOOM = 12.5;
export const FONT = ['sans-serif'];

export interface Tiles {
  url: string;
  credit: string;
}

/** The address of the file, if `url` names one in the format PMTiles, and no tile server. */
export const archiveOf = (url: string): string | null =>
  /^[^?#]*\.pmtiles(\?[^#]*)?(?=#|$)/.exec(url)?.[0] ?? null;

const geojson = (more: Partial<GeoJSONSourceSpecification> = {}): GeoJSONSourceSpecification => ({
  type: 'geojson',
  data: NOTHING,
  ...more,
});

/** A width that doubles with each zoom level, from `width` at zoom 0. */
const trueWidth = (): DataDrivenPropertyValueSpecification<number> => [
  'interpolate',
  ['exponential', 2],
  ['zoom'],
  0,
  ['get', 'width'],
  24,
  ['*', ['get', 'width'], 2 ** 24],
];

const chosenOr = (chosen: string, other: string): ExpressionSpecification => [
  'case',
  ['boolean', ['feature-state', 'chosen'], false],
  chosen,
  other,
];

export function styleOf(theme: Theme, tiles: Tiles | null): StyleSpecification {
  const palette = PALETTES[theme];
  const raster = tiles && {
    type: 'raster' as const,
    tiles: [tiles.url],
    tileSize: 256,
    maxzoom: 19,
  };
  return {
    version: 8,
    sources: {
      land: geojson({ tolerance: 0.2, maxzoom: 12 }),
      borders: geojson({ tolerance: 0.2, maxzoom: 12 }),
      places: geojson({ maxzoom: 12 }),
      areas: geojson({ promoteId: 'id' }),
      corridors: geojson({ promoteId: 'id' }),
      fenceNames: geojson(),
      trail: geojson(),
      trailPoints: geojson(),
      marks: geojson(),
      vehicles: geojson({ ...CLUSTERS, promoteId: 'key' }),
      chosen: geojson(),
      ...(raster && { tiles: raster }),
    },
    layers: [
      ...baseLayers(palette, theme, Boolean(tiles)),
      ...fenceLayers(palette),
      ...trailLayers(palette),
      ...clusterLayers(palette),
      ...vehicleLayers(palette),
    ],
  };
}

function baseLayers(palette: Palette, theme: Theme, hasTiles: boolean): LayerSpecification[] {
  return [
    { id: 'sea', type: 'background', paint: { 'background-color': palette.sea } },
    { id: 'land', type: 'fill', source: 'land', paint: { 'fill-color': palette.land } },
    {
      id: 'borders',
      type: 'line',
      source: 'borders',
      paint: {
        'line-color': palette.border,
        'line-width': ['interpolate', ['linear'], ['zoom'], 2, 0.5, 9, 1.6],
      },
    },
    hasTiles ? rasterLayer(theme, 'tiles') : placeNames(palette),
  ];
}

export function rasterLayer(theme: Theme, id: string): LayerSpecification {
  const isDark = theme === 'dark';
  return {
    id,
    type: 'raster',
    source: 'tiles',
    paint: {
      'raster-brightness-max': isDark ? 0.55 : 1,
      'raster-saturation': isDark ? -0.6 : -0.25,
      'raster-fade-duration': 100,
    },
  };
}

/** Town names, the larger towns first. MapLibre leaves out those that do not fit. */
function placeNames(palette: Palette): LayerSpecification {
  const fromZoom = (population: number, zoom: number): ExpressionSpecification => [
    'any',
    ['>=', ['zoom'], zoom],
    ['>=', ['get', 'population'], population],
  ];
  return {
    id: 'places',
    type: 'symbol',
    source: 'places',
    minzoom: 3,
    filter: [
      'all',
      fromZoom(2_000_000, 4.5),
      fromZoom(300_000, 6.5),
      fromZoom(50_000, 8.5),
      fromZoom(15_000, 10),
    ],
    layout: {
      'text-field': ['get', 'name'],
      'text-font': FONT,
      'text-padding': 8,
      'text-size': [
        'interpolate',
        ['linear'],
        ['log10', ['max', ['get', 'population'], 1]],
        4,
        11,
        6.5,
        15,
      ],
      'symbol-sort-key': ['-', ['get', 'population']],
    },
    paint: { 'text-color': palette.place, 'text-halo-color': palette.halo, 'text-halo-width': 1.4 },
  };
}

function fenceLayers(palette: Palette): LayerSpecification[] {
  const color = chosenOr(palette.chosen, palette.fence);
  return [
    {
      id: 'areas',
      type: 'fill',
      source: 'areas',
      paint: { 'fill-color': color, 'fill-opacity': 0.06 },
    },
    {
      id: 'area-lines',
      type: 'line',
      source: 'areas',
      paint: { 'line-color': color, 'line-width': 1.8, 'line-opacity': 0.85 },
    },
    {
      id: 'corridors',
      type: 'line',
      source: 'corridors',
      layout: { 'line-cap': 'round', 'line-join': 'round' },
      paint: { 'line-color': color, 'line-width': trueWidth(), 'line-opacity': 0.18 },
    },
    {
      id: 'corridor-lines',
      type: 'line',
      source: 'corridors',
      paint: {
        'line-color': color,
        'line-width': 1.5,
        'line-dasharray': [4, 2],
        'line-opacity': 0.85,
      },
    },
    {
      id: 'fence-names',
      type: 'symbol',
      source: 'fenceNames',
      minzoom: 10,
      layout: {
        'text-field': ['get', 'name'],
        'text-font': FONT,
        'text-size': 12,
        'text-padding': 6,
      },
      paint: {
        'text-color': palette.fence,
        'text-halo-color': palette.halo,
        'text-halo-width': 1.6,
      },
    },
  ];
}

function trailLayers(palette: Palette): LayerSpecification[] {
  return [
    {
      id: 'trail-outline',
      type: 'line',
      source: 'trail',
      layout: { 'line-cap': 'round', 'line-join': 'round' },
      paint: { 'line-color': palette.outline, 'line-width': 7, 'line-opacity': 0.8 },
    },
    {
      id: 'trail',
      type: 'line',
      source: 'trail',
      layout: { 'line-cap': 'round', 'line-join': 'round' },
      paint: { 'line-color': palette.chosen, 'line-width': 3.5 },
    },
    {
      id: 'trail-points',
      type: 'symbol',
      source: 'trailPoints',
      minzoom: 9,
      layout: {
        'text-field': ['get', 'time'],
        'text-font': FONT,
        'text-size': 11,
        'text-offset': [0, 1],
        'text-padding': 24,
      },
      paint: {
        'text-color': palette.chosen,
        'text-halo-color': palette.halo,
        'text-halo-width': 1.6,
      },
    },
    {
      id: 'marks',
      type: 'circle',
      source: 'marks',
      paint: {
        'circle-radius': 11,
        'circle-color': palette.outline,
        'circle-opacity': 0.6,
        'circle-stroke-width': 3,
        'circle-stroke-color': palette.alert,
      },
    },
  ];
}

const isCluster: ExpressionSpecification = ['has', 'point_count'];

function clusterLayers(palette: Palette): LayerSpecification[] {
  return [
    {
      id: 'clusters',
      type: 'circle',
      source: 'vehicles',
      filter: isCluster,
      paint: {
        'circle-color': palette.cluster,
        'circle-opacity': 0.9,
        'circle-stroke-width': 2,
        'circle-stroke-color': palette.outline,
        'circle-radius': [
          'interpolate',
          ['linear'],
          ['log10', ['get', 'point_count']],
          0,
          13,
          4,
          32,
        ],
      },
    },
    {
      id: 'cluster-counts',
      type: 'symbol',
      source: 'vehicles',
      filter: isCluster,
      layout: {
        'text-field': ['get', 'point_count_abbreviated'],
        'text-font': FONT,
        'text-size': 13,
        'text-allow-overlap': true,
        'text-ignore-placement': true,
      },
      paint: { 'text-color': palette.clusterText },
    },
  ];
}

function vehicleLayers(palette: Palette): LayerSpecification[] {
  const name = {
    'text-field': ['step', ['zoom'], '', NAMES_ZOOM, ['get', 'name']] as ExpressionSpecification,
    'text-font': FONT,
    'text-size': 12,
    'text-anchor': 'top' as const,
    'text-offset': [0, 1] as [number, number],
    'text-optional': true,
  };
  const icon = {
    'icon-image': ['get', 'icon'] as ExpressionSpecification,
    'icon-rotation-alignment': 'map' as const,
    'icon-rotate': ['get', 'course'] as ExpressionSpecification,
    'icon-allow-overlap': true,
    'icon-ignore-placement': true,
  };
  const text = {
    'text-color': palette.place,
    'text-halo-color': palette.halo,
    'text-halo-width': 1.6,
  };
  return [
    {
      id: 'vehicles',
      type: 'symbol',
      source: 'vehicles',
      filter: ['!', isCluster],
      layout: { ...icon, ...name },
      paint: text,
    },
    {
      id: 'chosen-ring',
      type: 'circle',
      source: 'chosen',
      paint: {
        'circle-radius': 19,
        'circle-color': palette.chosen,
        'circle-opacity': 0.2,
        'circle-stroke-width': 2.5,
        'circle-stroke-color': palette.chosen,
      },
    },
    {
      id: 'chosen',
      type: 'symbol',
      source: 'chosen',
      layout: {
        ...icon,
        ...name,
        'text-field': ['get', 'name'],
        'text-size': 14,
        'text-offset': [0, 1.6],
        'text-allow-overlap': true,
      },
      paint: { ...text, 'text-color': palette.chosen },
    },
  ];
}

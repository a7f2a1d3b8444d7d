// The layers of the map, from the sea up to the chosen vehicle.

import type { FeatureCollection } from 'geojson';
import type {
  DataDrivenPropertyValueSpecification,
  ExpressionSpecification,
  GeoJSONSourceSpecification,
  LayerSpecification,
  StyleSpecification,
} from 'maplibre-gl';

import { fleetLayers, ringedLayers } from './markers';
import type { Palette, Theme } from './theme';
import { PALETTES } from './theme';

export const NOTHING: FeatureCollection = { type: 'FeatureCollection', features: [] };
/**
 * Up to this zoom, groups of near vehicles are counted together. Smaller groups can be told apart.
 */
const CLUSTERS = { cluster: true, clusterMaxZoom: 12, clusterRadius: 36, clusterMinPoints: 4 };
export const FONT = ['sans-serif'];

export interface Tiles {
  url: string;
  credit: string;
}

/** The layers that draw the streets in a theme. */
export type StreetLayers = (theme: Theme) => LayerSpecification[];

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

const chosenOr = (chosen: string, other: ExpressionSpecification): ExpressionSpecification => [
  'case',
  ['boolean', ['feature-state', 'chosen'], false],
  chosen,
  other,
];

export const rasterSource = (url: string) => ({
  type: 'raster' as const,
  tiles: [url],
  tileSize: 256,
  maxzoom: 19,
});

export function styleOf(theme: Theme, tiles: Tiles | null): StyleSpecification {
  const palette = PALETTES[theme];
  return {
    version: 8,
    sources: {
      land: geojson({ tolerance: 0.2, maxzoom: 12 }),
      borders: geojson({ tolerance: 0.2, maxzoom: 12 }),
      places: geojson({ maxzoom: 12 }),
      areas: geojson({ tolerance: 0.1, promoteId: 'id' }),
      corridors: geojson({ promoteId: 'id' }),
      fenceNames: geojson(),
      trail: geojson(),
      trailPoints: geojson(),
      marks: geojson(),
      vehicles: geojson({ ...CLUSTERS, promoteId: 'key' }),
      single: geojson(),
      apart: geojson(),
      ...(tiles && { tiles: rasterSource(tiles.url) }),
    },
    layers: [
      ...baseLayers(palette, theme, Boolean(tiles)),
      ...fenceLayers(palette),
      ...trailLayers(palette),
      fenceNames(palette),
      ...clusterLayers(palette),
      ...fleetLayers(palette),
      ...ringedLayers('single', palette),
      ...ringedLayers('apart', palette),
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

const isPlace: ExpressionSpecification = ['get', 'isPlace'];
const fenceColor = ({ place, fence }: Palette): ExpressionSpecification => [
  'case',
  isPlace,
  place,
  fence,
];

function fenceLayers(palette: Palette): LayerSpecification[] {
  const color = chosenOr(palette.chosen, fenceColor(palette));
  return [
    {
      id: 'areas',
      type: 'fill',
      source: 'areas',
      paint: { 'fill-color': color, 'fill-opacity': ['case', isPlace, 0.02, 0.08] },
    },
    {
      id: 'area-lines',
      type: 'line',
      source: 'areas',
      paint: { 'line-color': color, 'line-width': 1, 'line-opacity': ['case', isPlace, 0.45, 0.8] },
    },
    {
      id: 'corridors',
      type: 'line',
      source: 'corridors',
      layout: { 'line-cap': 'round', 'line-join': 'round' },
      paint: { 'line-color': color, 'line-width': trueWidth(), 'line-opacity': 0.12 },
    },
    {
      id: 'corridor-lines',
      type: 'line',
      source: 'corridors',
      paint: {
        'line-color': color,
        'line-width': 1,
        'line-dasharray': [4, 2],
        'line-opacity': 0.85,
      },
    },
  ];
}

function fenceNames(palette: Palette): LayerSpecification {
  return {
    id: 'fence-names',
    type: 'symbol',
    source: 'fenceNames',
    minzoom: 10,
    layout: {
      'text-field': ['get', 'name'],
      'text-font': FONT,
      'text-size': 11,
      'text-variable-anchor': ['center', 'bottom', 'top'],
      'text-radial-offset': 2.4,
    },
    paint: {
      'text-color': fenceColor(palette),
      'text-halo-color': palette.halo,
      'text-halo-width': 1.6,
    },
  };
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
      filter: ['!', ['get', 'isCarried']],
      paint: { 'line-color': palette.chosen, 'line-width': 3.5 },
    },
    {
      id: 'trail-carried',
      type: 'line',
      source: 'trail',
      filter: ['get', 'isCarried'],
      paint: { 'line-color': palette.place, 'line-width': 3, 'line-dasharray': [2, 1.5] },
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
        // Wider than a vehicle, which would hide the mark when it passes.
        'circle-radius': 22,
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

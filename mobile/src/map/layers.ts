// The layers of the page's map, in the form of MapLibre Native: the ground is a style of its own,
// and each other source comes with its layers.

import type { LayerSpecification, StyleSpecification } from '@maplibre/maplibre-react-native';

import { SOURCE, vectorLayers } from '@dashboard/map/streetLayers';
import { FONT, NOTHING, rasterLayer, styleOf } from '@dashboard/map/style';
import type { Theme } from '@dashboard/map/theme';

const OUTLINES = ['land', 'borders', 'places'];

export interface Streets {
  /** A server of pictures, or the content of a PMTiles file. */
  kind: 'server' | 'vector' | 'raster';
  url: string;
}

interface Ground {
  /** The files of the sources in `OUTLINES`. */
  outlines?: Record<string, string>;
  streets?: Streets;
  /** A file, because the node has no fonts for phones. */
  font?: string | null;
}

/** Everything below the fences. */
export function groundOf(theme: Theme, { outlines, streets, font }: Ground): StyleSpecification {
  const page = styleOf(theme, streets?.kind === 'server' ? { url: streets.url, credit: '' } : null);
  const sources: Record<string, unknown> = Object.fromEntries(
    OUTLINES.map((id) => [id, { ...page.sources[id], data: outlines?.[id] ?? NOTHING }]),
  );
  const layers = page.layers.filter((layer) => !('source' in layer) || layer.source in sources);
  if (streets) {
    const { kind, url } = streets;
    sources[SOURCE] = page.sources[SOURCE] ?? {
      type: kind,
      url,
      ...(kind === 'raster' && { tileSize: 256 }),
    };
    layers.push(...(kind === 'vector' ? vectorLayers(theme) : [rasterLayer(theme, 'streets')]));
  }
  const fonts = font && { 'font-faces': { [FONT[0]!]: font } };
  return { version: 8, ...fonts, sources, layers } as StyleSpecification;
}

export interface SourceWithLayers {
  id: string;
  source: object;
  layers: LayerSpecification[];
}

/** The other sources, from the ground up. */
export function sourcesOf(theme: Theme): SourceWithLayers[] {
  const { sources, layers } = JSON.parse(
    JSON.stringify(styleOf(theme, null), native),
  ) as StyleSpecification;
  const upper = Object.entries(sources).filter(([id]) => !OUTLINES.includes(id));
  return upper.map(([id, source]) => {
    const own = layers.filter((layer) => 'source' in layer && layer.source === id);
    return { id, source, layers: own.flatMap(apart) };
  });
}

/** Replaces the values of a style that only the page can draw. */
function native(name: string, value: unknown): unknown {
  if (name === 'text-font') return FONT;
  // The binding may take a list of anchors for an expression.
  if (['text-variable-anchor', 'text-radial-offset'].includes(name)) return undefined;
  if (value === '{icon}') return ['get', 'icon'];
  // The app chooses no fence, so each one has its usual colour.
  const isChoice = Array.isArray(value) && value[0] === 'case';
  return isChoice && String(value[1]).includes('feature-state') ? value.at(-1) : value;
}

/** Pictures and names are apart, so that vehicles are shown even if the font cannot be read. */
function apart(layer: LayerSpecification): LayerSpecification[] {
  if (layer.type !== 'symbol' || !layer.layout?.['icon-image']) return [layer];
  // These layers draw the large markers.
  if (!layer.layout['text-field']) return [];
  return ['icon', 'text'].map((part) => {
    const only = (properties: object = {}) =>
      Object.fromEntries(Object.entries(properties).filter(([name]) => name.startsWith(part)));
    const { id, paint } = layer;
    const layout = { ...layer.layout, 'icon-rotate': ['coalesce', ['get', 'course'], 0] };
    return { ...layer, id: `${id}-${part}`, layout: only(layout), paint: only(paint) };
  });
}

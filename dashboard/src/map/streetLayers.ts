// The layers that draw vector tiles in the schema of Protomaps.

import { type Flavor, layers, namedFlavor } from '@protomaps/basemaps';
import type { LayerSpecification } from 'maplibre-gl';

import { FONT } from './style';
import { PALETTES, type Theme } from './theme';

export const SOURCE = 'tiles';
/** These need pictures that the node does not have. */
const WITH_ICONS = ['pois', 'roads_oneway', 'roads_shields'];

/** The colours that differ from those of Protomaps, whose dark streets are hard to see. */
const COLOURS = {
  light: { house: '#cfc9bd', park: '#d3e6cb', square: '#ece8df', road: '#ffffff', kerb: '#d8d3c8' },
  dark: { house: '#35414f', park: '#1e362f', square: '#242d38', road: '#465464', kerb: '#1d252e' },
};

/** Land and water look like those of the built-in map, which surrounds the area of the file. */
function flavorOf(theme: Theme): Flavor {
  const { land, sea, border } = PALETTES[theme];
  const { house, park, square, road, kerb } = COLOURS[theme];
  const flavor = namedFlavor(theme);
  const roads = Object.keys(flavor)
    .filter((key) => /^(bridges_)?(other|minor|link|major|highway)/.test(key))
    .map((key) => [key, key.includes('casing') ? kerb : road] as const);
  const areas = { earth: land, water: sea, buildings: house, park_b: park, pedestrian: square };
  return { ...flavor, ...Object.fromEntries(roads), ...areas, railway: border };
}

/** Lets a small map fade out. Only the file of the demo has this layer. */
const edgeLayer = (theme: Theme): LayerSpecification => ({
  id: 'edge',
  type: 'fill',
  source: SOURCE,
  'source-layer': 'edge',
  paint: {
    'fill-color': PALETTES[theme].land,
    'fill-opacity': ['get', 'opacity'],
    'fill-antialias': false,
  },
});

/** The layers of Protomaps, with the fonts of the browser. */
export function vectorLayers(theme: Theme): LayerSpecification[] {
  const all = layers(SOURCE, flavorOf(theme), { lang: 'en' }) as LayerSpecification[];
  return [...all, edgeLayer(theme)]
    .filter(({ type, id }) => type !== 'background' && !WITH_ICONS.includes(id))
    .map((layer) => {
      const id = `streets-${layer.id}`;
      if (layer.type !== 'symbol') return { ...layer, id };
      // The names on the signs of the place.
      const field = layer.id === 'address_label' ? 'addr_housenumber' : 'name';
      const texts = Object.entries(layer.layout ?? {}).filter(([key]) => !key.startsWith('icon-'));
      const layout = {
        ...Object.fromEntries(texts),
        'text-font': FONT,
        'text-field': `{${field}}`,
      };
      // The colours of Protomaps have too little contrast for names.
      const { place, halo } = PALETTES[theme];
      const paint = { 'text-color': place, 'text-halo-color': halo, 'text-halo-width': 1.4 };
      return { ...layer, id, layout, paint };
    });
}

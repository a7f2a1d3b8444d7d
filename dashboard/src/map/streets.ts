// Streets from one PMTiles file: vector tiles in the schema of Protomaps, or pictures. The page
// loads this module only if the configuration names such a file.

import { type Flavor, layers, namedFlavor } from '@protomaps/basemaps';
import { type LayerSpecification, type Map as MapLibre, addProtocol } from 'maplibre-gl';
import { PMTiles, Protocol, TileType } from 'pmtiles';

import { ownerOfFile } from './Credit';
import { FONT, rasterLayer } from './style';
import { PALETTES, type Theme } from './theme';
import { failureOf, tileFailure } from './tiles';

const SOURCE = 'tiles';
/** The first layer above the streets. */
const ABOVE = 'areas';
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
function vectorLayers(theme: Theme): LayerSpecification[] {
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

/** The attribution of a file is HTML. The page takes only its text and its first link. */
async function readOwner(archive: PMTiles): Promise<void> {
  const { attribution } = (await archive.getMetadata()) as { attribution?: unknown };
  if (typeof attribution !== 'string') return;
  const { body } = new DOMParser().parseFromString(attribution, 'text/html');
  const name = body.textContent.trim();
  const url = body.querySelector('a[href^="https://"]')?.getAttribute('href') ?? null;
  if (name) ownerOfFile.set({ name, url });
}

/** Adds the file to a map. Returns a function that draws it in a theme; null after a failure. */
export async function addStreets(
  map: MapLibre,
  url: string,
): Promise<((theme: Theme) => void) | null> {
  const archive = new PMTiles(url);
  const protocol = new Protocol();
  protocol.add(archive);
  const fail = (error: unknown) => tileFailure.set(failureOf(url, error));
  addProtocol('pmtiles', async (request, stop) => {
    try {
      const answer = await protocol.tilev4(request, stop);
      tileFailure.set(null);
      return answer as { data: Uint8Array };
    } catch (error) {
      if (!stop.signal.aborted) fail(error);
      throw error;
    }
  });
  const header = await archive.getHeader().catch(fail);
  if (!header) return null;
  readOwner(archive).catch(fail);
  const isVector = header.tileType === TileType.Mvt;
  const source = { url: `pmtiles://${url}` };
  map.addSource(
    SOURCE,
    isVector ? { type: 'vector', ...source } : { type: 'raster', tileSize: 256, ...source },
  );
  return (theme) => {
    for (const layer of isVector ? vectorLayers(theme) : [rasterLayer(theme, 'streets')]) {
      if (map.getLayer(layer.id)) map.removeLayer(layer.id);
      map.addLayer(layer, ABOVE);
    }
  };
}

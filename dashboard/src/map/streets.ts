// Streets from one PMTiles file: vector tiles in the schema of Protomaps, or pictures. The page
// loads this module only if the configuration names such a file.

import { type Map as MapLibre, addProtocol } from 'maplibre-gl';
import { PMTiles, Protocol, TileType } from 'pmtiles';

import { ownerOfFile } from './Credit';
import { SOURCE, vectorLayers } from './streetLayers';
import { rasterLayer } from './style';
import type { Theme } from './theme';
import { failureOf, tileFailure } from './tiles';

/** The first layer above the streets. */
const ABOVE = 'areas';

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

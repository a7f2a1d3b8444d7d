// Streets from one PMTiles file: vector tiles in the schema of Protomaps, or pictures. The page
// loads this module only if the configuration names such a file.

import { type Map as MapLibre, addProtocol } from 'maplibre-gl';
import { FetchSource, PMTiles, Protocol, type RangeResponse, TileType } from 'pmtiles';

import { ownerOfFile } from './Credit';
import { SOURCE, vectorLayers } from './streetLayers';
import { type StreetLayers, rasterLayer } from './style';
import { failureOf, tileFailure } from './tiles';

/** The first and the longest pause between two requests for the same bytes. */
const RETRY_MIN_MS = 1000;
const RETRY_MAX_MS = 30_000;

/**
 * Repeats a request while the server is down. The library would keep a failed header or directory,
 * and the streets would be missing until the page is loaded again.
 */
class RetryingSource extends FetchSource {
  override async getBytes(
    offset: number,
    length: number,
    signal?: AbortSignal,
    etag?: string,
  ): Promise<RangeResponse> {
    for (let pauseMs = RETRY_MIN_MS; ; pauseMs = Math.min(2 * pauseMs, RETRY_MAX_MS)) {
      try {
        return await super.getBytes(offset, length, signal, etag);
      } catch (error) {
        const failure = failureOf(this.url, error);
        const { reason } = failure;
        const isDown = typeof reason === 'number' ? reason >= 500 : reason === 'silent';
        if (!isDown || signal?.aborted) throw error;
        tileFailure.set(failure);
      }
      await new Promise((done) => setTimeout(done, pauseMs));
    }
  }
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

/** Adds the file to a map. Returns null if the file cannot be used. */
export async function addStreetsFile(map: MapLibre, url: string): Promise<StreetLayers | null> {
  const archive = new PMTiles(new RetryingSource(url));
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
  // The owner is named before the streets are shown.
  await readOwner(archive).catch(fail);
  const isVector = header.tileType === TileType.Mvt;
  const source = { url: `pmtiles://${url}` };
  map.addSource(
    SOURCE,
    isVector ? { type: 'vector', ...source } : { type: 'raster', tileSize: 256, ...source },
  );
  return isVector ? vectorLayers : (theme) => [rasterLayer(theme, 'streets')];
}

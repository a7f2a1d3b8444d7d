// Loads the pictures of a tile server, and notices when they fail. MapLibre itself says nothing
// about a tile that is not found.

import { type Map as MapLibre, addProtocol } from 'maplibre-gl';

import { Observable } from '../ui/observable';
import { type StreetLayers, rasterLayer, rasterSource } from './style';

const SCHEME = 'watched';

export interface TileFailure {
  host: string;
  /** A status of HTTP. silent: the browser has got no answer, or may not read it. */
  reason: number | 'silent' | 'content';
}

/** Null while the tiles come. */
export const tileFailure = new Observable<TileFailure | null>(null);

let hasLoaded = false;

/** `fetch` fails with a TypeError. The library of PMTiles names a status in its message. */
export function failureOf(url: string, error: unknown): TileFailure {
  const status = Number(/response code: (\d+)/.exec(String(error))?.[1]);
  const reason = error instanceof TypeError ? 'silent' : status || 'content';
  return { host: new URL(url).host, reason };
}

function fail(url: string, reason: TileFailure['reason']): void {
  // A server may have tiles for a part of the world only.
  if (reason === 404 && hasLoaded) return;
  if (tileFailure.get()?.reason !== reason) tileFailure.set({ host: new URL(url).host, reason });
}

async function load(url: string, signal: AbortSignal): Promise<ArrayBuffer> {
  const answer = await fetch(url, { signal }).catch((error: unknown) => {
    if (!signal.aborted) fail(url, 'silent');
    throw error;
  });
  if (!answer.ok) {
    fail(url, answer.status);
    // By the status, MapLibre shows a coarser tile in place of a missing one.
    throw Object.assign(new Error(`${url}: ${answer.status}`), { status: answer.status });
  }
  hasLoaded = true;
  tileFailure.set(null);
  return answer.arrayBuffer();
}

/** Adds a tile server to a map. `template` is the address of its tiles. */
export function addTileServer(map: MapLibre, template: string): StreetLayers {
  addProtocol(SCHEME, async ({ url }, { signal }) => ({
    data: await load(url.slice(`${SCHEME}://`.length), signal),
  }));
  map.addSource('tiles', rasterSource(`${SCHEME}://${template}`));
  return (theme) => [rasterLayer(theme, 'tiles')];
}

// The source of the streets, and the owners of the map's data.

import { Observable, useValue } from '../ui/observable';
import type { Tiles } from './style';

/** The keys of `[dashboard]` that concern the map. */
export interface MapSource {
  /** Set if the node serves a file. */
  map?: string | boolean | null;
  tiles: string | null;
  tiles_credit: string | null;
  tiles_credit_url?: string | null;
  addresses?: boolean;
}

interface Owner {
  name: string;
  url: string | null;
}

/** Nominatim and Photon have its data. */
const OPENSTREETMAP: Owner = {
  name: '© OpenStreetMap',
  url: 'https://www.openstreetmap.org/copyright',
};

/** The owner that a PMTiles file names. */
export const ownerOfFile = new Observable<Owner | null>(null);

export function tilesOf(source: MapSource | undefined): Tiles | null {
  const url = source?.map ? `${location.origin}/map.pmtiles` : source?.tiles;
  return url ? { url, credit: source?.tiles_credit ?? '' } : null;
}

export function Credit({ source }: { source: MapSource | undefined }) {
  const ofFile = useValue(ownerOfFile);
  const tiles = tilesOf(source);
  const configured = tiles?.credit && { name: tiles.credit, url: source?.tiles_credit_url ?? null };
  const first = tiles ? configured || ofFile : { name: 'GeoNames', url: null };
  const owners = first ? [first] : [];
  if (source?.addresses && !first?.name.includes('OpenStreetMap')) owners.push(OPENSTREETMAP);
  return (
    <small className="credit">
      {owners.map(({ name, url }) => (
        <span key={name}>
          {url ? (
            <a href={url} target="_blank" rel="noreferrer">
              {name}
            </a>
          ) : (
            name
          )}
          {' · '}
        </span>
      ))}
      Natural Earth
    </small>
  );
}

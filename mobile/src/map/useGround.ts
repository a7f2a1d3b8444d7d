// The ground of the map: coasts and towns from the node, and the streets of its configuration.

import { useQuery } from '@tanstack/react-query';
import { useAssets } from 'expo-asset';
import { File, Paths } from 'expo-file-system';
import type { FeatureCollection } from 'geojson';
import { PMTiles, TileType } from 'pmtiles';
import { useMemo } from 'react';

import { towns, world } from '@dashboard/map/base';
import { archiveOf } from '@dashboard/map/style';
import { useValue } from '@dashboard/ui/observable';

import { account } from '../account';
import { useSession } from '../context';
import { useTheme } from '../theme';
import { type Streets, groundOf } from './layers';

const FONT: number = require('@expo-google-fonts/noto-sans/400Regular/NotoSans_400Regular.ttf');
/** All maps of a session share an answer. After a failure, the next map asks again. */
const ONCE = { staleTime: Infinity, gcTime: Infinity };

/** MapLibre reads these files by itself: they are too large to pass through this program often. */
async function readOutlines(server: string): Promise<Record<string, string>> {
  let atlas: ReturnType<typeof world> | undefined;
  const readAtlas = () => (atlas ??= world(`${server}/countries-10m.json`));
  return {
    land: await cached('land', async () => (await readAtlas()).land),
    borders: await cached('borders', async () => (await readAtlas()).borders),
    places: await cached('places', () => towns(server)),
  };
}

async function cached(name: string, read: () => Promise<FeatureCollection>): Promise<string> {
  const file = new File(Paths.cache, `${name}.geojson`);
  if (!file.exists) {
    const data = await read();
    if (!data.features.length) throw new Error(`the node has sent no ${name}`);
    // The system may end the app in the middle of the file.
    const partial = new File(Paths.cache, `${name}.partial`);
    await partial.write(JSON.stringify(data));
    partial.rename(file.name);
  }
  return file.uri;
}

async function readStreets(url: string): Promise<Streets & { owner?: string }> {
  const file = archiveOf(url);
  if (!file) return { kind: 'server', url };
  const archive = new PMTiles(file);
  const { tileType } = await archive.getHeader();
  const { attribution } = (await archive.getMetadata()) as { attribution?: unknown };
  const html = typeof attribution === 'string' ? attribution : '';
  return {
    kind: tileType === TileType.Mvt ? 'vector' : 'raster',
    url: `pmtiles://${file}`,
    owner: html.replace(/<[^>]*>/g, '').replaceAll('&copy;', '©'),
  };
}

export function useGround() {
  const theme = useTheme();
  const { server } = useValue(account)!;
  const config = useValue(useSession().config)?.dashboard;
  const url = config?.map ? `${server}/map.pmtiles` : config?.tiles;
  const outlines = useQuery({
    queryKey: ['outlines'],
    queryFn: () => readOutlines(server),
    ...ONCE,
  });
  const streets = useQuery({
    queryKey: ['streets', url],
    queryFn: () => readStreets(url!),
    enabled: Boolean(url),
    ...ONCE,
  });
  const [fonts, fontError] = useAssets(FONT);
  const font = fonts?.[0]?.localUri;
  const ground = useMemo(
    () => groundOf(theme, { outlines: outlines.data, streets: streets.data, font }),
    [theme, outlines.data, streets.data, font],
  );
  const owners = [
    url && (config?.tiles_credit || streets.data?.owner),
    'GeoNames',
    'Natural Earth',
  ];
  return {
    ground,
    credit: owners.filter(Boolean).join(' · '),
    error: streets.error ?? outlines.error ?? fontError,
  };
}

// The map that needs no internet: countries of Natural Earth and town names of GeoNames, which the
// node serves with the page.

import type { FeatureCollection, Geometry } from 'geojson';
import { feature, mesh } from 'topojson-client';
import type { GeometryCollection, Topology } from 'topojson-specification';

import { loadTowns } from '../geo/towns';
import { flatten } from './antimeridian';

export interface World {
  land: FeatureCollection;
  borders: FeatureCollection;
}

type Atlas = Topology<{ countries: GeometryCollection; land: GeometryCollection }>;

/** Land and borders from an atlas of Natural Earth. */
export async function world(url: string): Promise<World> {
  const atlas = await load<Atlas>(url);
  const land = feature(atlas, atlas.objects.land).features.map((one) => one.geometry);
  const borders = mesh(atlas, atlas.objects.countries, (a, b) => a !== b);
  return { land: collect(land), borders: collect([borders]) };
}

const collect = (geometries: Geometry[]): FeatureCollection => ({
  type: 'FeatureCollection',
  features: geometries.map((one) => ({ type: 'Feature', properties: {}, geometry: flatten(one) })),
});

export async function towns(origin?: string): Promise<FeatureCollection> {
  return {
    type: 'FeatureCollection',
    features: (await loadTowns(origin)).map(({ at, ...properties }) => ({
      type: 'Feature',
      properties,
      geometry: { type: 'Point', coordinates: at },
    })),
  };
}

async function load<T>(url: string): Promise<T> {
  const answer = await fetch(url);
  if (!answer.ok) throw new Error(`${url}: ${answer.status}`);
  return answer.json() as Promise<T>;
}

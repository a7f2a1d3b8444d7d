// The towns of GeoNames, which the node serves with the page. They name places without internet.

import { type Point, distanceM } from './geo';

/** A degree of latitude is no shorter than this. */
const DEGREE_M = 111_000;

/** Towns as columns. `lon`: thousandths of a degree, each as the difference from the one before. */
export interface Places {
  names: string;
  lon: number[];
  lat: number[];
  population: number[];
}

export interface Landmark {
  name: string;
  at: Point;
}

export interface Town extends Landmark {
  population: number;
}

/** The towns from south to north. */
export function townsOf({ names, lon, lat, population }: Places): Town[] {
  let east = 0;
  const towns = names.split('\n').map((name, row): Town => {
    east += lon[row]!;
    return { name, at: [east / 1000, lat[row]! / 1000], population: population[row]! };
  });
  return towns.sort((a, b) => a.at[1] - b.at[1]);
}

let loading: Promise<Town[]> | null = null;

/** Loads the towns once. After a failure there are none, and the next call tries again. */
export function loadTowns(origin = ''): Promise<Town[]> {
  loading ??= fetch(`${origin}/places.json`)
    .then(async (answer) => townsOf((await answer.json()) as Places))
    .catch((problem: unknown) => {
      console.warn('The names of towns cannot be loaded:', problem);
      loading = null;
      return [];
    });
  return loading;
}

/**
 * The nearest of `all`, which are sorted from south to north. A report asks for thousands of
 * places, so only landmarks of a similar latitude are measured.
 */
export function nearestOf(all: Landmark[], place: Point, reachM: number): Landmark | null {
  let [first, end] = [0, all.length];
  while (first < end) {
    const middle = (first + end) >> 1;
    if (all[middle]!.at[1] < place[1]) first = middle + 1;
    else end = middle;
  }
  let nearest: Landmark | null = null;
  let nearestM = reachM;
  const mayBeNearer = (one: Landmark | undefined): one is Landmark =>
    one !== undefined && Math.abs(one.at[1] - place[1]) * DEGREE_M < nearestM;
  for (let step = 0; ; step += 1) {
    const candidates = [all[first + step], all[first - step - 1]].filter(mayBeNearer);
    if (!candidates.length) return nearest;
    for (const one of candidates) {
      const metres = distanceM(one.at, place);
      if (metres < nearestM) [nearest, nearestM] = [one, metres];
    }
  }
}

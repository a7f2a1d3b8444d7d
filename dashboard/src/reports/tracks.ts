// Reads the tracks of a GPX file from the history of the node.

import type { Fix } from '../api/types';
import type { Named } from '../fleet/past';
import { readTrail } from '../fleet/trail';
import { type Reading, readEach } from './readEach';

/** Positions of one file. The browser holds all of them. */
const POINTS_MAX = 500_000;

export interface Track {
  name: string;
  device: string;
  points: Fix[];
}

export async function readTracks(
  reading: Reading,
  nameOf: (key: string) => string,
): Promise<Track[]> {
  const { vehicles, span, signal } = reading;
  const read = (vehicle: Named) => readTrail(vehicle, span, signal, POINTS_MAX + 1);
  const { data } = await readEach(vehicles, read, POINTS_MAX, reading);
  return vehicles.map(({ key }, at) => ({ name: nameOf(key), device: key, points: data[at]! }));
}

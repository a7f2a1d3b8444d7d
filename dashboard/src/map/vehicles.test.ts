import { expect, it } from 'vitest';

import type { Vehicle } from '../fleet/vehicle';
import { type Difference, MovingVehicles } from './vehicles';

const COUNT = 10_000;
const keys = Array.from({ length: COUNT }, (_, at) => `v${at}`);

/** A map that draws when the test says so. */
function stage({ zoom = 14 } = {}) {
  const fleet = new Map<string, Vehicle>();
  const sent: Difference[] = [];
  const chosen: string[][] = [];
  const frames: ((now: number) => void)[] = [];
  const map = { isDrawn: true, zoom, now: 0 };
  const vehicles = new MovingVehicles(
    {
      vehicleOf: (key) => fleet.get(key),
      zoom: () => map.zoom,
      isDrawn: () => map.isDrawn,
      send: (difference) => sent.push(difference),
      sendApart: (all) => chosen.push(all.map((one) => String(one.properties!['key']))),
    },
    (task) => frames.push(task),
  );
  const move = (moved: string[], lat: number) => {
    const state = { isOnline: true, isMoving: true, courseDeg: 90, fix: { ts: 0, lon: 25, lat } };
    for (const key of moved) fleet.set(key, { key, device: key, ...state } as Vehicle);
    vehicles.change(moved);
  };
  /** Runs frames, by default for a second; returns the vehicles in each difference. */
  const play = (count = 60) => {
    for (let frame = 0; frame < count; frame += 1) {
      map.now += 16;
      for (const task of frames.splice(0)) task(map.now);
    }
    return sent.splice(0).map(({ add, remove }) => [add.length, remove.length]);
  };
  vehicles.start();
  return { map, vehicles, fleet, frames, chosen, move, play };
}

it('only changed vehicles are sent, once for all messages between two frames', () => {
  const { move, play, frames, vehicles, fleet } = stage();
  move(keys, 60);
  expect(play()).toEqual([[COUNT, 0]]);
  for (let step = 1; step <= 100; step += 1) move(keys.slice(0, 300), 60 + step / 1000);
  expect(frames).toHaveLength(1);
  expect(play()).toEqual([[300, 0]]);
  vehicles.change(keys);
  expect(play()).toEqual([]);
  fleet.delete('v5');
  vehicles.change(['v5']);
  expect(play()).toEqual([[0, 1]]);
  expect(frames).toEqual([]);
});

it('a slow map gets the newest positions when it has drawn the last ones', () => {
  const { map, move, play } = stage();
  move(keys, 60);
  map.isDrawn = false;
  expect(play(10)).toEqual([[COUNT, 0]]);
  move(keys, 61);
  move(keys, 62);
  expect(play(10)).toEqual([]);
  map.isDrawn = true;
  // The pause is three times as long as the drawing was.
  expect(play(55)).toEqual([]);
  expect(play(10)).toEqual([[COUNT, 0]]);
});

it('a map of a large area changes once a second, and at once for its user', () => {
  const { vehicles, move, play } = stage({ zoom: 3 });
  const sent: number[][] = [];
  for (let tenth = 0; tenth < 20; tenth += 1) {
    move(keys, 40 + tenth);
    sent.push(...play(6));
  }
  expect(sent).toEqual([
    [COUNT, 0],
    [COUNT, 0],
  ]);
  vehicles.choose('v1');
  expect(play(2)).toEqual([[COUNT - 1, 1]]);
});

it('a movement that cannot be seen waits for the zoom', () => {
  const { map, vehicles, move, play } = stage({ zoom: 3 });
  move(keys, 60);
  play();
  move(keys, 60.001);
  expect(play()).toEqual([]);
  map.zoom = 14;
  vehicles.zoomed();
  expect(play()).toEqual([[COUNT, 0]]);
});

it('the chosen vehicle is drawn apart', () => {
  const { vehicles, move, play, chosen } = stage();
  move(['a', 'b'], 60);
  play();
  vehicles.choose('a');
  expect(play()).toEqual([[0, 1]]);
  move(['a', 'b'], 61);
  expect(play()).toEqual([[1, 0]]);
  vehicles.choose(null);
  expect(play()).toEqual([[1, 0]]);
  expect(chosen).toEqual([['a'], ['a'], []]);
});

it('a critical vehicle stays out of the clusters until it is acknowledged', () => {
  const { vehicles, move, play, chosen } = stage({ zoom: 3 });
  // The alert may be known before the vehicle.
  vehicles.setCritical(new Set(['v1']));
  play();
  move(keys, 60);
  expect(play(120)).toEqual([[COUNT - 1, 0]]);
  expect(chosen.at(-1)).toEqual(['v1']);
  vehicles.choose('v1');
  vehicles.setCritical(new Set(['v1', 'v2']));
  expect(play(2)).toEqual([[0, 1]]);
  expect(chosen.at(-1)).toEqual(['v1', 'v2']);
  vehicles.setCritical(new Set());
  expect(play(2)).toEqual([[1, 0]]);
  expect(chosen.at(-1)).toEqual(['v1']);
});

it('all markers change once when a fleet becomes large', () => {
  const { vehicles, move, play } = stage();
  move(['a', 'b'], 60);
  play();
  const after = (size: number) => (vehicles.setFleetSize(size), play());
  expect([200, 201, 202].map(after)).toEqual([[], [[2, 0]], []]);
});

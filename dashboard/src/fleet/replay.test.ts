import { expect, it, vi } from 'vitest';

import { lastUpTo, nextMoment, play, within } from './replay';

const TRIPS = [
  { sinceMs: 100, untilMs: 125 },
  { sinceMs: 900, untilMs: 910 },
];

it('a vehicle is at its last position up to a time', () => {
  const points = [{ ts: 10 }, { ts: 20 }, { ts: 30 }];
  const found = [9, 10, 29, 99].map((ms) => lastUpTo(points, ms)?.ts);
  expect(found).toEqual([undefined, 10, 20, 30]);
});

it('a replay shows the beginning and the end of each trip, and no stop', () => {
  const moments = [];
  for (let at = nextMoment(0, 10, TRIPS); at !== null; at = nextMoment(at, 10, TRIPS)) {
    moments.push(at);
  }
  expect(moments).toEqual([100, 110, 120, 125, 900, 910]);
});

it('a trip over midnight is cut for the slider of the day', () => {
  expect(within(TRIPS, { sinceMs: 110, untilMs: 800 })).toEqual([{ sinceMs: 110, untilMs: 125 }]);
});

it('a replay ends with its last trip, also if the page shows the moves late', () => {
  vi.useFakeTimers();
  const [moves, onEnd] = [[] as number[], vi.fn()];
  // The second frame still sees the beginning, and the third one sees the move of the first.
  const frames = [
    { atMs: 0, pace: 1e6 },
    { atMs: 0, pace: 1 },
    { atMs: 60_000, pace: 1 },
  ];
  const trip = { driven: [{ sinceMs: 0, untilMs: 60_000 }], onMove: moves.push.bind(moves) };
  play(() => ({ ...trip, ...frames.shift()! }), onEnd);
  vi.runAllTimers();
  vi.useRealTimers();
  expect(moves.at(-1)).toBe(60_000);
  expect(onEnd).toHaveBeenCalledOnce();
});

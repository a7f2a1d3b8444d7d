import { expect, it } from 'vitest';

import { lastUpTo, nextMoment, within } from './replay';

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

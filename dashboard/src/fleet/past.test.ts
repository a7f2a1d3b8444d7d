import { afterEach, expect, it, vi } from 'vitest';

import { completeSince, readAlerts, readPlace, readTrips } from './past';

const VAN = { key: 'van' };
const { signal } = new AbortController();

afterEach(() => vi.unstubAllGlobals());

function answerWith(status: number, body: object) {
  const fetch = vi.fn(async (url: string) => Response.json({ ...body, url }, { status }));
  vi.stubGlobal('fetch', fetch);
  return fetch;
}

it('a period is incomplete only if data after its start are missing', () => {
  const period = { sinceMs: 100, untilMs: 200 };
  const limits = [null, 50, 100, 150, 250];
  expect(limits.map((ms) => completeSince(period, ms))).toEqual([null, null, null, 150, 250]);
  expect(completeSince(period, 120, null, 170)).toBe(170);
});

it('a trip that was under way at the start of a period is whole', async () => {
  const trips = [
    { start: { ts: 10 }, end: { ts: 99 } },
    { start: { ts: 90 }, end: { ts: 120 } },
    { start: { ts: 150 }, end: null },
  ];
  answerWith(200, { data: trips, meta: { cursor: null } });
  const { data } = await readTrips(VAN, { sinceMs: 100, untilMs: 200 }, signal);
  expect(data).toEqual(trips.slice(1));
});

it('no trips in a short history are not the same as no trips', async () => {
  const fetch = answerWith(200, { data: [], meta: { cursor: null, log_since: 150 } });
  expect(await readTrips(VAN, { sinceMs: 100, untilMs: 200 }, signal)).toEqual({
    data: [],
    completeSinceMs: 150,
  });
  expect(fetch.mock.calls[0]![0]).toContain(`since=${100 - 86_400_000}&until=200`);
});

it('a history that is not ready does not mean that there was no position', async () => {
  answerWith(404, { detail: 'no position' });
  expect(await readPlace(VAN, 100, signal)).toBeNull();
  answerWith(503, { detail: 'not ready' });
  await expect(readPlace(VAN, 100, signal)).rejects.toThrow('not ready');
});

it('a day with too many alerts says since when it has all', async () => {
  const data = Array.from({ length: 2000 }, (_, at) => ({ ts: 2500 - at }));
  answerWith(200, { data, meta: { cursor: 'more' } });
  expect((await readAlerts(VAN, { sinceMs: 100 }, signal)).completeSinceMs).toBe(501);
  answerWith(200, { data, meta: { cursor: null } });
  expect((await readAlerts(VAN, { sinceMs: 100 }, signal)).completeSinceMs).toBeNull();
});

import { afterEach, expect, it, vi } from 'vitest';

import { completeSince, dayOf, localText, readPlace, readTrips } from './past';

const VAN = { device: 'van', region: 'hel' };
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

it('a day goes from midnight to midnight in the time zone of the user', () => {
  const atMs = new Date('2026-10-25T14:00').getTime();
  const { sinceMs, untilMs } = dayOf(atMs);
  expect([sinceMs, atMs, untilMs!].map(localText)).toEqual([
    '2026-10-25T00:00',
    '2026-10-25T14:00',
    '2026-10-25T23:59',
  ]);
});

it('no trips in a short history are not the same as no trips', async () => {
  const fetch = answerWith(200, { data: [], meta: { cursor: null, log_since: 150 } });
  expect(await readTrips(VAN, { sinceMs: 100, untilMs: 200 }, signal)).toEqual({
    data: [],
    completeSinceMs: 150,
  });
  expect(fetch.mock.calls[0]![0]).toContain('since=100&until=200');
});

it('a history that is not ready does not mean that there was no position', async () => {
  answerWith(404, { detail: 'no position' });
  expect(await readPlace(VAN, 100, signal)).toBeNull();
  answerWith(503, { detail: 'not ready' });
  await expect(readPlace(VAN, 100, signal)).rejects.toThrow('not ready');
});

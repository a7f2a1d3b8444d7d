import { afterEach, expect, it, vi } from 'vitest';

import { readTrail } from './trail';

/** More points than a trail has. */
const COUNT = 30_000;

afterEach(() => vi.unstubAllGlobals());

it('a trail with too many points has the newest ones, in the order of their times', async () => {
  vi.stubGlobal('fetch', async (url: string) => {
    const query = new URLSearchParams(url.split('?')[1]);
    const [from, limit] = [Number(query.get('cursor') ?? 0), Number(query.get('limit'))];
    const times = Array.from({ length: COUNT }, (_, ts) => ts);
    if (query.get('order') === 'newest') times.reverse();
    const data = times.slice(from, from + limit).map((ts) => ({ ts }));
    const cursor = from + limit < COUNT ? String(from + limit) : null;
    return { ok: true, status: 200, json: async () => ({ data, meta: { cursor } }) };
  });
  const { data: trail, completeSinceMs } = await readTrail(
    { key: 'hel/van' },
    { sinceMs: 0 },
    new AbortController().signal,
  );
  expect(completeSinceMs).toBe(trail[0]!.ts);
  expect(trail.at(-1)?.ts).toBe(COUNT - 1);
  expect(trail[0]!.ts).toBeLessThan(trail[1]!.ts);
});

import { afterEach, expect, it, vi } from 'vitest';

import { Fleet } from '../fleet/fleet';
import { translator } from '../i18n/text';
import { bodyOf, exactBodyOf, put, trialWords } from './trial';

const t = translator('en');
const fence = {
  type: 'Feature' as const,
  id: 'a',
  properties: {},
  geometry: { type: 'Point' as const, coordinates: [1, 2] },
};
const device = (name: string, enters: string[], leaves: string[]) => ({
  device: name,
  region: 'hel',
  enters,
  leaves,
});

const fleet = new Fleet();
fleet.describe(new Map([['3520940', { device: '3520940', name: 'Truck 7' }]]));
const { nameOf } = fleet;

afterEach(() => vi.unstubAllGlobals());

it('a stored fence keeps all digits of its long numbers', async () => {
  const cards = '[89445012345678901234,89445012345678901235]';
  const stored = JSON.stringify(fence).replace('{}', `{"cards":${cards}}`);
  vi.stubGlobal('sessionStorage', { getItem: () => null });
  vi.stubGlobal('fetch', async () => new Response(stored));
  expect((await exactBodyOf(JSON.parse(stored))).body).toContain(cards);
});

it('a trial names the vehicles that would enter and leave', () => {
  const devices = [device('3520940', ['a'], []), device('Van 2', [], ['a'])];
  expect(trialWords({ affected: 2, devices }, t, nameOf)).toEqual([
    '1 vehicle would be inside: Truck 7',
    '1 vehicle would be outside: Van 2',
  ]);
  expect(trialWords({ affected: 0, devices: [] }, t, nameOf)).toHaveLength(1);
  expect(trialWords({ affected: 5000, devices }, t, nameOf).at(-1)).toContain('5,000');
});

it('a refusal is the place of a mistake, and a failure of the node is none', async () => {
  vi.stubGlobal('sessionStorage', { getItem: () => null });
  const answer = (status: number) =>
    vi.stubGlobal(
      'fetch',
      async () =>
        new Response(
          JSON.stringify({ detail: 'wrong', field: '/features/0/geometry/coordinates' }),
          { status },
        ),
    );
  answer(422);
  expect((await put(bodyOf(fence), true)).mistake).toMatchObject({ detail: 'wrong', at: [[1, 2]] });
  answer(503);
  await expect(put(bodyOf(fence), true)).rejects.toThrow('wrong');
});

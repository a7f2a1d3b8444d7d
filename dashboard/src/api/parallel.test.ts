import { expect, it } from 'vitest';

import { forAll } from './parallel';

const NUMBERS = Array.from({ length: 50 }, (_, at) => at);

it('results keep their order, and only a few calls run at a time', async () => {
  let [running, most] = [0, 0];
  const doubled = await forAll(NUMBERS, async (number) => {
    most = Math.max(most, (running += 1));
    for (let turn = 0; turn < number % 7; turn += 1) await Promise.resolve();
    running -= 1;
    return 2 * number;
  });
  expect([doubled, most]).toEqual([NUMBERS.map((number) => 2 * number), 4]);
});

it('a failure ends the work', async () => {
  let calls = 0;
  const refuse = () => Promise.reject(new Error(`call ${(calls += 1)}`));
  await expect(forAll(NUMBERS, refuse)).rejects.toThrow('call 1');
  expect(calls).toBe(4);
});

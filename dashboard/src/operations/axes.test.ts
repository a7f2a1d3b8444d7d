import { expect, it } from 'vitest';

import { timeMarks, valueMarks } from './axes';

it('the values are whole and round, and reach the highest one', () => {
  expect(valueMarks(0)).toEqual([0, 1, 2]);
  expect(valueMarks(0.4)).toEqual([0, 1, 2]);
  expect(valueMarks(31)).toEqual([0, 10, 20, 30, 40]);
  expect(valueMarks(50_000)).toEqual([0, 20_000, 40_000, 60_000]);
});

it('the times are whole minutes, and quarters in an hour', () => {
  const minutes = (from: number, to: number) =>
    timeMarks(from * 60_000, to * 60_000).map((ms) => ms / 60_000);
  expect(minutes(0.5, 2.5)).toEqual([1, 2]);
  expect(minutes(7, 67)).toEqual([15, 30, 45, 60]);
});

import { expect, it } from 'vitest';

import { formatter } from '../i18n/format';
import { translator } from '../i18n/text';
import { lagText, mostBehindFirst } from './lag';

const format = formatter('en', 'metric', translator('en'));

it('a lag has its events and its time, and a replay only its time', () => {
  expect(lagText({ lag_events: 600_000, lag_s: 120 }, format)).toMatch(/^600,000 \(2\smin\)$/);
  expect(lagText({ lag_events: 0, lag_s: 7200 }, format)).toMatch(/^2\sh$/);
});

it('a client that keeps up has no lag, nor has one of release 0.3', () => {
  expect(lagText({ lag_events: 0, lag_s: 0 }, format)).toBe('–');
  expect(lagText({}, format)).toBe('–');
});

it('the consumer that is furthest behind comes first', () => {
  const sorted = [{ lag_s: 9 }, {}, { lag_s: 80 }].sort(mostBehindFirst);
  expect(sorted).toEqual([{ lag_s: 80 }, { lag_s: 9 }, {}]);
});

import { expect, it } from 'vitest';

import { addDays, clockTimeOf, dateOf, isDate, momentOf, spanOf, timestampOf } from './calendar';

const HELSINKI = 'Europe/Helsinki';
const utc = (ms: number) => new Date(ms).toISOString();

it('a day goes from midnight to midnight, also when the clocks change', () => {
  const hours = (date: string, zone: string) => {
    const { sinceMs, untilMs } = spanOf(date, date, zone);
    expect([sinceMs - 1, sinceMs, untilMs].map((ms) => dateOf(ms, zone))).toEqual([
      addDays(date, -1),
      date,
      date,
    ]);
    return (untilMs + 1 - sinceMs) / 3_600_000;
  };
  const dates = ['2026-03-29', '2026-07-01', '2026-10-25'];
  expect(dates.map((date) => hours(date, HELSINKI))).toEqual([23, 24, 25]);
  // This day has no midnight.
  expect(hours('2024-09-08', 'America/Santiago')).toBe(23);
});

it('each clock time has one moment', () => {
  expect(utc(momentOf('2026-12-25', '14:00', 'Asia/Kolkata'))).toBe('2026-12-25T08:30:00.000Z');
  expect(utc(momentOf('2026-10-25', '03:30', HELSINKI))).toBe('2026-10-25T00:30:00.000Z');
  expect(clockTimeOf(momentOf('2026-03-29', '03:30', HELSINKI), HELSINKI)).toBe('04:30');
});

it('a timestamp names its offset', () => {
  const ms = Date.parse('2026-12-25T01:02:03.900Z');
  expect(timestampOf(ms, 'America/St_Johns')).toBe('2026-12-24T21:32:03-03:30');
  expect(timestampOf(ms, 'UTC')).toBe('2026-12-25T01:02:03+00:00');
});

it('only days that exist are dates', () => {
  const texts = ['2026-02-28', '2026-02-30', '2026-13-01', '0002-01-01', ''];
  expect(texts.filter(isDate)).toEqual(['2026-02-28']);
});

import { expect, it } from 'vitest';

import { clockTimeOf, spanOf } from '../i18n/calendar';
import { hoursAround, speedsOf, ticksOf } from './chart';

it.each(['UTC', 'Asia/Kathmandu', 'Europe/Helsinki'])('the hours are whole ones in %s', (zone) => {
  // Summer time ends in Helsinki on this day.
  const ticks = ticksOf(spanOf('2026-10-25', '2026-10-25', zone), zone);
  expect(ticks.map((ms) => clockTimeOf(ms, zone)).join(' ')).toMatch(/^00:00( \d\d:00){11,12}$/);
});

it('a speed is reported or calculated, and neither a silence nor a stop has one', () => {
  const fix = (minutes: number, lat: number, speed_mps?: number) => ({
    ts: minutes * 60_000,
    lat,
    lon: 0,
    speed_mps,
  });
  const span = (minutes: number) => ({ sinceMs: 0, untilMs: minutes * 60_000 });
  const points = [
    fix(0, 0),
    fix(10, 0.054),
    fix(15, 1, 30),
    fix(20, 1, 5),
    fix(40, 2, 7),
    fix(50, 2, 1),
  ];
  expect(speedsOf(points, [span(40)], span(50), 5).map(Math.round)).toEqual([10, 30, 0, 7, 0]);
});

it('the timeline has the hours in which something happened, and stays within its day', () => {
  const day = spanOf('2026-06-01', '2026-06-01', 'Asia/Kolkata');
  const around = (...hours: number[]) =>
    Object.values(
      hoursAround(
        hours.map((hour) => day.sinceMs + hour * 3_600_000),
        day,
      ),
    ).map((ms: number) => clockTimeOf(ms, 'Asia/Kolkata'));
  expect(around(8.3, 16.5)).toEqual(['07:00', '18:00']);
  expect(around(-2, 26)).toEqual(['00:00', '23:59']);
});

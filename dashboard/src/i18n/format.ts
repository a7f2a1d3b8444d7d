// Numbers with units, times and durations, in the user's locale and units.

import type { Translate } from './text';

export type Units = 'metric' | 'imperial';
/** 24 hours, 12 hours, or empty for the clock of the locale. */
export type Clock = 'h23' | 'h12' | '';

const M_PER_MILE = 1609.344;
const M_PER_FOOT = 0.3048;

/** The units of each system, with their sizes in metres or in metres per second. */
export const MEASURES = {
  metric: {
    distance: { name: 'kilometer', symbol: 'km', size: 1000 },
    length: { name: 'meter', symbol: 'm', size: 1 },
    speed: { name: 'kilometer-per-hour', symbol: 'km/h', size: 1000 / 3600 },
  },
  imperial: {
    distance: { name: 'mile', symbol: 'mi', size: M_PER_MILE },
    length: { name: 'foot', symbol: 'ft', size: M_PER_FOOT },
    speed: { name: 'mile-per-hour', symbol: 'mph', size: M_PER_MILE / 3600 },
  },
} as const;

const DIRECTIONS = [
  'north',
  'northEast',
  'east',
  'southEast',
  'south',
  'southWest',
  'west',
  'northWest',
] as const;

export interface Format {
  speed: (mps: number) => string;
  distance: (metres: number) => string;
  /** The two largest units, such as "2 h 10 min". */
  duration: (ms: number) => string;
  /** The time of day; with the date if it was on another day than `dayMs`, by default today. */
  time: (ms: number, dayMs?: number) => string;
  dateAndTime: (ms: number) => string;
  /** A date such as `2026-12-25`, with its day of the week. */
  day: (date: string) => string;
  /** The time of day alone. */
  clock: (ms: number) => string;
  /** The time of day with its seconds. */
  seconds: (ms: number) => string;
  number: (value: number) => string;
  percent: (value: number) => string;
  bytes: (value: number) => string;
  direction: (degrees: number) => string;
}

export function formatter(
  locale: string,
  units: Units,
  t: Translate,
  now = Date.now,
  timeZone?: string,
  clock?: Clock,
): Format {
  // A long report has many numbers, and a format is costly to make.
  const formats = new Map<string, Intl.NumberFormat>();
  const number = (value: number, digits: number, unit?: string) => {
    const key = `${digits} ${unit}`;
    const options = {
      maximumFractionDigits: digits,
      ...(unit && { style: 'unit' as const, unit }),
    };
    if (!formats.has(key)) formats.set(key, new Intl.NumberFormat(locale, options));
    return formats.get(key)!.format(value);
  };
  const dates = (options: Intl.DateTimeFormatOptions) =>
    new Intl.DateTimeFormat(locale, { timeZone, hourCycle: clock || undefined, ...options });
  const time = dates({ timeStyle: 'short' });
  const withSeconds = dates({ timeStyle: 'medium' });
  const date = dates({ dateStyle: 'short' });
  const both = dates({ dateStyle: 'medium', timeStyle: 'short' });
  const day = dates({
    timeZone: 'UTC',
    weekday: 'short',
    year: 'numeric',
    month: 'short',
    day: 'numeric',
  });
  const { distance, length, speed } = MEASURES[units];
  return {
    speed: (mps) => number(mps / speed.size, 0, speed.name),
    distance: (metres) => {
      const large = metres / distance.size;
      return large >= (units === 'metric' ? 1 : 0.2)
        ? number(large, large < 100 ? 1 : 0, distance.name)
        : number(metres / length.size, 0, length.name);
    },
    duration: (ms) => duration(ms, t),
    time: (ms, dayMs = now()) => (date.format(ms) === date.format(dayMs) ? time : both).format(ms),
    dateAndTime: (ms) => both.format(ms),
    day: (text) => day.format(Date.parse(text)),
    clock: (ms) => time.format(ms),
    seconds: (ms) => withSeconds.format(ms),
    number: (value) => number(value, Math.abs(value) < 10 ? 1 : 0),
    percent: (value) => number(value, 0) + '\u00a0%',
    bytes: (value) =>
      value >= 1e9 ? `${number(value / 1e9, 1)} GB` : `${number(value / 1e6, 0)} MB`,
    direction: (degrees) => {
      const at = Math.round((degrees / 360) * DIRECTIONS.length) % DIRECTIONS.length;
      return t(`direction.${DIRECTIONS[at]!}`);
    },
  };
}

function duration(ms: number, t: Translate): string {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const [days, hours] = [Math.floor(seconds / 86_400), Math.floor(seconds / 3600) % 24];
  const minutes = Math.floor(seconds / 60) % 60;
  const two = (...parts: [number, 'unit.d' | 'unit.h' | 'unit.min' | 'unit.s'][]) =>
    parts
      .filter(([count]) => count > 0)
      .map(([count, name]) => t(name, { count }))
      .join(' ');
  if (days) return two([days, 'unit.d'], [hours, 'unit.h']);
  if (hours) return two([hours, 'unit.h'], [minutes, 'unit.min']);
  if (minutes) return t('unit.min', { count: minutes });
  return t('unit.s', { count: seconds });
}

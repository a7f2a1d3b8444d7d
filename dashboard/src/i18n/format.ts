// Numbers with units, times and durations, in the user's language and units.

import type { Language, Translate } from './text';

export type Units = 'metric' | 'imperial';

const M_PER_MILE = 1609.344;
const M_PER_FOOT = 0.3048;
const COMPASS = 8;

export interface Format {
  speed: (mps: number) => string;
  distance: (metres: number) => string;
  /** The two largest units, such as "2 h 10 min". */
  duration: (ms: number) => string;
  /** The time of day; with the date if it was on another day. */
  time: (ms: number) => string;
  /** The time of day alone. */
  clock: (ms: number) => string;
  number: (value: number) => string;
  percent: (value: number) => string;
  bytes: (value: number) => string;
  direction: (degrees: number) => string;
}

export function formatter(language: Language, units: Units, t: Translate, now = Date.now): Format {
  const number = (value: number, digits: number) =>
    new Intl.NumberFormat(language, { maximumFractionDigits: digits }).format(value);
  const unit = (value: number, name: string, digits: number) =>
    new Intl.NumberFormat(language, {
      style: 'unit',
      unit: name,
      maximumFractionDigits: digits,
    }).format(value);
  const time = new Intl.DateTimeFormat(language, { timeStyle: 'short' });
  const date = new Intl.DateTimeFormat(language, { dateStyle: 'medium', timeStyle: 'short' });
  const distance = (metres: number) => {
    const [large, small, limit] =
      units === 'metric'
        ? [metres / 1000, metres, 1]
        : [metres / M_PER_MILE, metres / M_PER_FOOT, 0.2];
    if (large >= limit)
      return unit(large, units === 'metric' ? 'kilometer' : 'mile', large < 100 ? 1 : 0);
    return unit(small, units === 'metric' ? 'meter' : 'foot', 0);
  };
  return {
    speed: (mps) =>
      units === 'metric'
        ? unit(mps * 3.6, 'kilometer-per-hour', 0)
        : unit((mps * 3600) / M_PER_MILE, 'mile-per-hour', 0),
    distance,
    duration: (ms) => duration(ms, t),
    time: (ms) => {
      const isToday = new Date(ms).toDateString() === new Date(now()).toDateString();
      return (isToday ? time : date).format(ms);
    },
    clock: (ms) => time.format(ms),
    number: (value) => number(value, Math.abs(value) < 10 ? 1 : 0),
    percent: (value) => number(value, 0) + '\u00a0%',
    bytes: (value) =>
      value >= 1e9 ? `${number(value / 1e9, 1)} GB` : `${number(value / 1e6, 0)} MB`,
    direction: (degrees) => {
      const at = Math.round((degrees / 360) * COMPASS) % COMPASS;
      const names = [
        'north',
        'northEast',
        'east',
        'southEast',
        'south',
        'southWest',
        'west',
        'northWest',
      ] as const;
      return t(`direction.${names[at]!}`);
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

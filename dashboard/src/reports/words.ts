// The values of a report as people read them.

import { DAY_MS } from '../i18n/calendar';
import type { Key } from '../i18n/text';
import type { Words } from '../i18n/words';
import type { Column, Measure, Value } from './tables';

/** The words for an end that has not come yet. */
const OPEN_ENDS: Partial<Record<Key, Key>> = {
  'report.arrival': 'report.arrival.open',
  'report.departure': 'report.departure.open',
  'report.left': 'report.left.open',
};

/** Offices count hours, also beyond a day. */
function inHours(ms: number, { t, format }: Words): string {
  if (ms < DAY_MS) return format.duration(ms);
  const minutes = Math.floor(Math.round(ms / 1000) / 60);
  return `${t('unit.h', { count: Math.floor(minutes / 60) })} ${t('unit.min', { count: minutes % 60 })}`;
}

export function inWords(value: Value, measure: Measure, words: Words): string {
  const { format } = words;
  if (value === null) return '';
  if (typeof value === 'string') return measure === 'date' ? format.day(value) : value;
  if (measure === 'time') return format.dateAndTime(value);
  if (measure === 'duration') return inHours(value, words);
  const hasUnit = measure === 'distance' || measure === 'speed';
  return hasUnit ? format[measure](value) : format.number(value);
}

/** The cells of a row. An end has its date only if that differs from the date of the beginning. */
export function rowInWords(values: Value[], columns: Column[], words: Words): string[] {
  const beginning = columns.findIndex(({ measure }) => measure === 'time');
  return columns.map(({ title, measure }, at) => {
    const [value = null, open] = [values[at], OPEN_ENDS[title]];
    if (!open || at === beginning) return inWords(value, measure, words);
    if (value === null) return words.t(open);
    return words.format.time(Number(value), Number(values[beginning]));
  });
}

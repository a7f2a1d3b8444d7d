import { expect, it } from 'vitest';

import { type Clock, formatter } from './format';
import { csvMarksOf, localeFor } from './locale';
import { translator } from './text';

it('the locale is the first one of the browser with the language and a country', () => {
  expect(localeFor('en', ['de-AT', 'en', 'en-IE', 'en-US'])).toBe('en-IE');
  expect(localeFor('es', ['es-419'])).toBe('es-419');
  expect(localeFor('fr', ['en-IE'])).toBe('fr');
  expect(localeFor('en', ['en-US@posix'])).toBe('en');
});

it('times follow the locale, unless the user has chosen a clock', () => {
  const shown = (locale: string, clock: Clock) =>
    formatter(locale, 'metric', translator('en'), Date.now, 'UTC', clock)
      .dateAndTime(Date.parse('2026-12-27T00:31Z'))
      .replace(/\s/g, ' ');
  expect(shown('en-IE', '')).toBe('27 Dec 2026, 00:31');
  expect(shown('en-US', '')).toBe('Dec 27, 2026, 12:31 AM');
  expect(shown('en-US', 'h23')).toBe('Dec 27, 2026, 00:31');
  expect(shown('en-GB', 'h12')).toBe('27 Dec 2026, 12:31 am');
});

it('the marks of a CSV file follow the country', () => {
  const marks = ['en-IE', 'es', 'es-MX', 'de-CH'].map(csvMarksOf);
  expect(marks.map(({ separator, decimal }) => separator + decimal)).toEqual([
    ',.',
    ';,',
    ',.',
    ';.',
  ]);
});

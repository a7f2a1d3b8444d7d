// The habits of the user's country: the order of a date, the clock, and the marks in numbers.

import type { Language } from './text';

/** The browser's locale for a language, such as `en-IE`, or else the language alone. */
export function localeFor(language: Language, wanted: readonly string[]): string {
  const withCountry = new RegExp(`^${language}-([a-z]{2}|\\d{3})$`, 'i');
  return wanted.find((locale) => withCountry.test(locale)) ?? language;
}

/** Spreadsheets expect semicolons where numbers have a decimal comma. */
export function csvMarksOf(locale: string): { separator: ',' | ';'; decimal: '.' | ',' } {
  const decimal = (0.5).toLocaleString(locale).includes(',') ? ',' : '.';
  // Swiss spreadsheets have semicolons beside a decimal point.
  return { separator: decimal === ',' || /-(CH|LI)$/i.test(locale) ? ';' : ',', decimal };
}

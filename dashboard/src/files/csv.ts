// The lines of CSV files that the page saves.

import { csvMarksOf } from '../i18n/locale';

/** For titles, dates and whole numbers, which need no quotes. The first mark means UTF-8. */
export function csvLines(rows: (string | number)[][], locale: string): string {
  const { separator } = csvMarksOf(locale);
  return '\ufeff' + rows.map((cells) => `${cells.join(separator)}\r\n`).join('');
}

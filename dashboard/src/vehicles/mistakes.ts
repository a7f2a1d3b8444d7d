// The mistakes in a file of vehicles, in the user's language.

import { type Translate, isKey } from '../i18n/text';
import { ICONS } from './descriptions';

interface LineMistake {
  line: number;
  column?: string;
  value: string;
  code: string;
  max?: number;
  first_line?: number;
}

/** One text for each mistake of a problem document. */
export function mistakesInWords(document: object, t: Translate): string[] {
  const found = document as { mistakes?: LineMistake[]; mistake_count?: number };
  const { mistakes = [], mistake_count: count = 0 } = found;
  const lines = mistakes.map(({ line, column, value, code, max = 0, first_line }) => {
    const key = `fault.${code}`;
    const values = { value, max, first: String(first_line), icons: ICONS.join(', ') };
    // A node of a later release may know further mistakes.
    const fault = isKey(key) ? t(key, values) : code;
    return t(column ? 'table.cell' : 'table.line', {
      line: String(line),
      column: column ?? '',
      fault,
    });
  });
  const more = count - lines.length;
  return more > 0 ? [...lines, t('table.more', { count: more })] : lines;
}

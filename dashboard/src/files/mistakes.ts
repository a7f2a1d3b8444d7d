// The mistakes in a file, in the user's language.

import { type Translate, isKey } from '../i18n/text';
import { ICONS } from '../vehicles/descriptions';

export interface LineMistake {
  /** 0 for the whole file. */
  line: number;
  column?: string;
  value: string;
  code: string;
  detail: string;
  max?: number;
  first_line?: number;
  /** The device, the group or the column that the value resembles. */
  known?: string;
  min?: number;
  title?: string;
  cause?: string;
  readings?: { encoding: string; text: string }[];
}

/** `labels` has the label of each column. */
export function mistakeInWords(
  mistake: LineMistake,
  labels: Record<string, string>,
  t: Translate,
): string {
  const { line, column, value, max = 0, known = '', title = '' } = mistake;
  const key = `fault.${mistake.code}`;
  // A node of a later release may know further mistakes.
  if (!isKey(key)) return mistake.detail;
  const icons = ICONS.map((icon) => t(`icon.${icon}`)).join(', ');
  const needed = Object.values(labels)[0]!;
  const fault = t(key, {
    min: mistake.min ?? 0,
    value,
    max,
    known,
    title,
    icons,
    needed,
    first: String(mistake.first_line),
  });
  if (!line) return fault;
  const place = { line: String(line), column: labels[column ?? ''] ?? '' };
  return t(column ? 'table.cell' : 'table.line', { ...place, fault });
}

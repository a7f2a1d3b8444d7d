// The user's answers about a file, and the parameters that say them to the node.

import type { Schemas } from '../api/types';

export type FilePreview = Schemas['FilePreview'];
export type RowChoice = 'skip' | 'keep' | 'correct';

export interface Choices {
  encoding?: string;
  sheet?: string;
  header?: string;
  columns?: string[];
  /** By line, or by the code of a doubt for all lines that have it. */
  rows?: Record<string, RowChoice>;
}

export interface ChoiceProps {
  preview: FilePreview;
  /** The label of each meaning that a column can have. Each file needs the first one. */
  labels: Record<string, string>;
  choices: Choices;
  onChange: (choices: Choices) => void;
}

export const IGNORED = '-';

export function queryOf({ rows = {}, columns, ...others }: Choices, tenant?: string): string {
  const lines = (choice: RowChoice) =>
    Object.keys(rows)
      .filter((line) => rows[line] === choice)
      .join();
  const all = {
    ...others,
    tenant,
    columns: columns?.join(),
    skip: lines('skip'),
    keep: lines('keep'),
    correct: lines('correct'),
  };
  const given = Object.entries(all).flatMap(([name, value]) => (value ? [[name, value]] : []));
  return new URLSearchParams(given).toString();
}

// Reads one list for each vehicle of a report, with a limit for all lists together.

import { forAll } from '../api/parallel';
import { type Entries, type Named, completeSince } from '../fleet/past';
import type { Span } from '../i18n/calendar';

/** The period has too many entries. A part of them would be a wrong report. */
export class TooLarge extends Error {}

export interface Subject {
  vehicles: (Named & { device: string; region: string })[];
  span: Span;
}

export interface Reading extends Subject {
  signal: AbortSignal;
  onProgress: (share: number) => void;
}

/** Reads a list for each item, with at most `max` entries in all. */
export async function readEach<T, E>(
  items: T[],
  read: (item: T) => Promise<Entries<E>>,
  max: number,
  { span, onProgress }: Reading,
): Promise<Entries<E[]>> {
  let count = 0;
  const counted = async (item: T) => {
    const entries = await read(item);
    count += entries.data.length;
    if (count > max) throw new TooLarge();
    return entries;
  };
  const lists = await forAll(items, counted, (done) => onProgress(done / items.length));
  const completeSinceMs = lists.reduce<number | null>(
    (latest, one) => completeSince(span, latest, one.completeSinceMs),
    null,
  );
  return { data: lists.map(({ data }) => data), completeSinceMs };
}

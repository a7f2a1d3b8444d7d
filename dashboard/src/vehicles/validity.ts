// The times for which a change of a description holds, as parameters of the API.

import type { Description, Schemas } from '../api/types';
import { clockTimeOf, dateOf, momentOf } from '../i18n/calendar';

export type EarlierVehicle = Schemas['EarlierVehicle'];

/** The fields that alerts and reports show, and that therefore have a past. */
export const DATED_FIELDS = ['name', 'plate', 'group', 'driver'] as const;
export const VALIDITIES = ['now', 'period', 'always'] as const;

/** The value of an input of the type `datetime-local`; empty for no time. */
export const localTimeOf = (ms: number | undefined, zone: string): string =>
  ms ? `${dateOf(ms, zone)}T${clockTimeOf(ms, zone)}` : '';

interface Edited {
  description: Description | undefined;
  /** The earlier description that the form corrects. */
  earlier: EarlierVehicle | undefined;
}

/** `fields` are those of the form. */
export function pastParameters(
  fields: Record<string, string>,
  { description, earlier }: Edited,
  zone: string,
): Record<string, string> {
  if (fields['validity'] === 'always') {
    // A corrected plate must not give all past trips to the present driver.
    const changed = DATED_FIELDS.filter((name) => fields[name] !== (description?.[name] ?? ''));
    return changed.length ? { since: '0', only: changed.join(',') } : {};
  }
  if (fields['since'] === undefined) return {};
  const time = (name: 'since' | 'until') => {
    const text = fields[name]!;
    // The input has whole minutes, and would leave some seconds of the period uncorrected.
    if (earlier && text === localTimeOf(earlier[name], zone)) return String(earlier[name]);
    return String(momentOf(text.slice(0, 10), text.slice(11), zone));
  };
  return { since: time('since'), ...(fields['until'] && { until: time('until') }) };
}

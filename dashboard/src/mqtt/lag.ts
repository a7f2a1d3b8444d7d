// How far a consumer is behind, for the table of the clients.

import type { Client } from '../api/types';
import type { Format } from '../i18n/format';

/** A node of release 0.3 reports no lag. */
type Lag = Partial<Pick<Client, 'lag_events' | 'lag_s'>>;

export function lagText({ lag_events = 0, lag_s = 0 }: Lag, format: Format): string {
  const time = format.duration(lag_s * 1000);
  if (lag_events > 0) return `${format.number(lag_events)} (${time})`;
  // The events that a replay has yet to read are not counted.
  return lag_s > 0 ? time : '–';
}

export const mostBehindFirst = (a: Lag, b: Lag): number => (b.lag_s ?? 0) - (a.lag_s ?? 0);

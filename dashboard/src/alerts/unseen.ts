// Which alerts the user has not seen yet, and which ones wait above the list.

import type { Alert } from '../api/types';

export const arrivalOf = (alert: Alert): number => alert.received_ts ?? alert.ts;

/** The alerts that a list had when it began to wait. */
export interface Held {
  ids: ReadonlySet<string>;
  oldestMs: number;
}

export const hold = (alerts: Alert[]): Held => ({
  ids: new Set(alerts.map(({ event_id }) => event_id)),
  oldestMs: alerts.at(-1)?.ts ?? Infinity,
});

/** The alerts that move no row of a waiting list: its own ones, and those behind its end. */
export const withoutWaiting = (alerts: Alert[], held: Held | null): Alert[] =>
  held ? alerts.filter(({ event_id, ts }) => held.ids.has(event_id) || ts < held.oldestMs) : alerts;

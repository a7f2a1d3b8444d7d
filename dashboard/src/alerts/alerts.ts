// The alerts that the page knows, newest first.

import type { Acknowledged, Alert, Correction } from '../api/types';

/** Older ones are forgotten. */
export const KEPT_MAX = 20_000;

/** `known` together with those `alerts` that are new to it: `added`. Each alert counts once. */
export function merge(known: Alert[], alerts: Alert[]): { all: Alert[]; added: Alert[] } {
  const ids = new Set<string>();
  const added = alerts.filter((alert) => {
    if (ids.has(alert.event_id) || isKnown(known, alert)) return false;
    ids.add(alert.event_id);
    return true;
  });
  if (!added.length) return { all: known, added };
  return { all: [...added, ...known].sort((a, b) => b.ts - a.ts).slice(0, KEPT_MAX), added };
}

/** The right alerts by their ids; null for a withdrawn one. */
export type Changes = Map<string, Alert | null>;

/** Of several corrections of an alert, the last one counts. */
export function changesOf(corrections: Correction[]): Changes {
  const changes: Changes = new Map();
  for (const { corrects, alert } of corrections) {
    const id = corrects ?? alert?.event_id;
    if (id) changes.set(id, alert ?? null);
  }
  return changes;
}

/** The changes that turn `known` into `right`, which has all alerts of the same period. */
export function changesBetween(known: Alert[], right: Alert[]): Changes {
  const changes: Changes = new Map(known.map(({ event_id }) => [event_id, null]));
  const knownById = new Map(known.map((alert) => [alert.event_id, alert]));
  for (const alert of right) {
    const before = knownById.get(alert.event_id);
    const isSame = before?.ts === alert.ts && before.dwell_ms === alert.dwell_ms;
    if (isSame) changes.delete(alert.event_id);
    else changes.set(alert.event_id, alert);
  }
  return changes;
}

/** `known` with the right alerts in place of the wrong ones. */
export function correct(known: Alert[], changes: Changes): Alert[] {
  const others = known.filter(({ event_id }) => !changes.has(event_id));
  return merge(
    others,
    [...changes.values()].filter((alert) => alert !== null),
  ).all;
}

/** Looks only at alerts of the same time, so that a long list costs no more than a short one. */
function isKnown(known: Alert[], { event_id, ts }: Alert): boolean {
  let [from, to] = [0, known.length];
  while (from < to) {
    const middle = (from + to) >> 1;
    if (known[middle]!.ts > ts) from = middle + 1;
    else to = middle;
  }
  for (let at = from; known[at]?.ts === ts; at += 1) {
    if (known[at]!.event_id === event_id) return true;
  }
  return false;
}

/** The acknowledgements by the ids of their alerts. */
export type AcknowledgedById = Readonly<Record<string, Acknowledged>>;

export const byId = (data: (Acknowledged & { event_id: string })[]): AcknowledgedById =>
  Object.fromEntries(data.map(({ event_id, by, at_ms }) => [event_id, { by, at_ms }]));

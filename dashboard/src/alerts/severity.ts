// How urgently a person must see an alert.

import type { Alert, Schemas } from '../api/types';
import type { AcknowledgedById } from './alerts';

export type Severity = Schemas['AlertSeverity'];

export const SEVERITIES = ['info', 'warning', 'critical'] as const;

/** The node lists a critical alert within a second. Until then, the page's own copy counts. */
const UNLISTED_MS_MAX = 300_000;

/** A node of release 0.3 names no severity. Any of its alarms may be an SOS. */
export const severityOf = (alert: Alert): Severity =>
  alert.severity ?? (alert.type === 'alarm' ? 'critical' : 'warning');

export const isCritical = (alert: Alert) => severityOf(alert) === 'critical';

/** Whether the alert waits for an acknowledgement. */
export const isOpen = (alert: Alert, acknowledged: AcknowledgedById) =>
  severityOf(alert) !== 'info' && !(alert.event_id in acknowledged);

/** The open critical alerts, newest first: those that the node lists, and the recent known ones. */
export function openCritical(
  listed: Alert[],
  known: Alert[],
  acknowledged: AcknowledgedById,
): Alert[] {
  const all = new Map(listed.map((alert) => [alert.event_id, alert]));
  for (const alert of known) {
    if (alert.ts < Date.now() - UNLISTED_MS_MAX) break;
    if (isCritical(alert)) all.set(alert.event_id, alert);
  }
  const open = [...all.values()].filter((alert) => isOpen(alert, acknowledged));
  return open.sort((a, b) => b.ts - a.ts);
}

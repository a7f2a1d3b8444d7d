// An alert as a sentence: "Truck 7 entered Depot 3".

import type { Alert } from '../api/types';
import type { Format } from '../i18n/format';
import type { Key, Translate } from '../i18n/text';
import { severityOf } from './severity';

/** The types in the order of a filter, by the question that they answer. */
export const TYPES = {
  fences: ['geofenceEnter', 'geofenceExit', 'geofenceDwell', 'geofenceCrossed'],
  driving: [
    'deviceOverspeed',
    'deviceOverspeedEnd',
    'deviceMoving',
    'deviceStopped',
    'deviceTowed',
  ],
  device: ['alarm', 'deviceOffline', 'deviceOnline', 'deviceInactive', 'ignitionOn', 'ignitionOff'],
  encounters: ['proximityEnter', 'proximityExit'],
} as const;

export type Kind = keyof typeof TYPES;
type Type = (typeof TYPES)[Kind][number];

export function kindOf(type: string): Kind {
  const kinds = Object.keys(TYPES) as Kind[];
  return kinds.find((kind) => (TYPES[kind] as readonly string[]).includes(type)) ?? 'device';
}

/** Whether it appears above each page for a moment. A critical alert has a lasting banner. */
export const isAnnounced = (alert: Alert) =>
  severityOf(alert) === 'warning' &&
  ['alarm', 'deviceOverspeed', 'deviceTowed'].includes(alert.type);

/** Reasons that change the sentence of their type. */
const BY_REASON: Record<string, Key> = {
  'geofenceEnter fence_added': 'alert.geofenceEnter.fence_added',
  'geofenceExit fence_removed': 'alert.geofenceExit.fence_removed',
  'geofenceExit fence_changed': 'alert.geofenceExit.fence_changed',
  'geofenceExit schedule_ended': 'alert.geofenceExit.schedule_ended',
  'geofenceExit region_changed': 'alert.geofenceExit.region_changed',
  'deviceOffline disconnected': 'alert.deviceOffline.disconnected',
  'alarm lowBattery': 'alert.alarm.lowBattery',
};

const isKnown = (type: string): type is Type =>
  (Object.values(TYPES).flat() as string[]).includes(type);

export function sentence(alert: Alert, t: Translate, format: Format): string {
  const fence = alert.fence ? alert.fence.name || alert.fence.id : '';
  const values = {
    device: alert.vehicle?.name ?? alert.device,
    fence,
    reason: alert.reason ?? '',
    duration: format.duration(alert.dwell_ms ?? 0),
    value: format.speed(alert.value_mps ?? 0),
    limit: format.speed(alert.limit_mps ?? 0),
    battery: format.percent(alert.position?.battery_pct ?? 0),
  };
  if (!isKnown(alert.type)) return t('alert.other', { ...values, type: alert.type });
  const special = BY_REASON[`${alert.type} ${alert.reason}`];
  if (special) return t(special, values);
  if (alert.type === 'deviceOverspeed' && fence) return t('alert.deviceOverspeed.fence', values);
  return t(`alert.${alert.type}`, values);
}

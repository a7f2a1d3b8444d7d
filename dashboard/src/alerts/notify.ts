// Notifications by the browser, also while the page is in the background.

import type { Alert } from '../api/types';
import type { Words } from '../i18n/words';
import { link } from '../link';
import { withDetails } from '../notifications/critical';
import { isCritical } from './severity';
import { sentence } from './words';

/** More alerts than this at once become one notification. */
const EACH_MAX = 3;

export interface Notice {
  title: string;
  tag: string;
  hash: string;
}

export const noticeOf = (alert: Alert, words: Words): Notice => ({
  title: withDetails(sentence(alert, words.t, words.format), alert, words),
  tag: alert.event_id,
  hash: link('alerts', alert.event_id),
});

export const noticeOfMany = (count: number, { t }: Words): Notice => ({
  title: t('notify.many', { count }),
  tag: 'many',
  hash: link('alerts'),
});

/** The notices for new alerts: each one, or their number. A critical one always has its own. */
export function noticesOf(alerts: Alert[], words: Words): Notice[] {
  const critical = alerts.filter(isCritical);
  const others = alerts.length - critical.length;
  const each = (some: Alert[]) => some.map((alert) => noticeOf(alert, words));
  return others > EACH_MAX ? [noticeOfMany(others, words), ...each(critical)] : each(alerts);
}

const canNotify = () => 'Notification' in globalThis && isSecureContext;

/** Why the browser shows no notifications. */
export type Obstacle = 'insecure' | 'unsupported' | 'blocked';

/** Asks for the permission, and returns the obstacle if there is one. */
export async function askToNotify(): Promise<Obstacle | null> {
  if (!isSecureContext) return 'insecure';
  if (!canNotify()) return 'unsupported';
  return (await Notification.requestPermission()) === 'granted' ? null : 'blocked';
}

export async function notify(notices: Notice[]): Promise<void> {
  if (!canNotify() || Notification.permission !== 'granted') return;
  // Phones accept notifications only from a service worker.
  const worker = await navigator.serviceWorker?.getRegistration();
  for (const { title, tag, hash } of notices) {
    const options = { tag, icon: '/icon-192.png', data: { hash } };
    if (worker?.active) {
      await worker.showNotification(title, options);
      continue;
    }
    const shown = new Notification(title, options);
    shown.onclick = () => {
      window.focus();
      location.hash = hash;
      shown.close();
    };
  }
}

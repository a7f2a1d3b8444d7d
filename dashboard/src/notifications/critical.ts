// The notification of a critical alert. The service worker shows it, so it must not need the page.

import type { Alert } from '../api/types';
import type { Words } from '../i18n/words';

/** The node adds these members to a critical alert that it pushes. */
type PushedAlert = Alert & { place?: string; late?: boolean };

/** Adds plate, driver and place to the sentence of a critical alert. */
export function withDetails(sentence: string, alert: PushedAlert, { t }: Words): string {
  if (alert.severity !== 'critical') return sentence;
  const { vehicle, position } = alert;
  const place =
    alert.place ?? (position && `${position.lat.toFixed(5)}, ${position.lon.toFixed(5)}`);
  return [
    alert.late ? t('message.late', { alert: sentence }) : sentence,
    vehicle?.plate && t('message.plate', { value: vehicle.plate }),
    vehicle?.driver && t('message.driver', { value: vehicle.driver }),
    place && t('message.place', { value: place }),
  ]
    .filter(Boolean)
    .join('. ');
}

// Fences that are only places: their visits are in the reports, and are no alerts for people.

import type { Alert, Fence } from '../api/types';
import { idOf } from '../fences/draft';
import { kindOf } from './words';

/** A speed limit of a place still raises alerts, as it does for the rules of the node. */
export function withoutVisits(alerts: Alert[], fences: Fence[]): Alert[] {
  const places = new Set(fences.filter((one) => one.properties?.['place_only'] === true).map(idOf));
  if (!places.size) return alerts;
  return alerts.filter(
    ({ type, fence }) => !(fence && places.has(fence.id) && kindOf(type) === 'fences'),
  );
}

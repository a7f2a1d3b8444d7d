// The addresses of the places in a report of trips or stops.

import { useMemo } from 'react';

import { type Addresses, PLACES_MAX, useAddresses } from '../addresses/useAddresses';
import { unnamedEnds } from '../fences/places';
import { useWords } from '../settings';
import type { VehicleHistory } from './read';
import type { ReportName } from './request';
import { type Scope, tripsIn } from './tables';

/** `note`: a sentence for the reader of the report, if it has addresses. */
export function useReportAddresses(
  name: ReportName,
  histories: VehicleHistory[] | undefined,
  scope: Scope,
): Addresses & { note: string | null } {
  const { t } = useWords();
  const places = useMemo(() => {
    if (!histories || (name !== 'trips' && name !== 'stops')) return [];
    const trips = histories.flatMap((history) => tripsIn(history.trips, scope));
    // More could not be looked up, even if each trip begins where the one before has ended.
    return unnamedEnds(trips, scope.fences).slice(0, 2 * PLACES_MAX);
  }, [name, histories, scope]);
  const addresses = useAddresses(places);
  const hasAny = places.some((place) => addresses.addressOf(place) !== null);
  return { ...addresses, note: hasAny ? t('address.note', { count: PLACES_MAX }) : null };
}

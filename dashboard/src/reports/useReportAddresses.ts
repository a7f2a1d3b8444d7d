// The addresses of the places in a report of trips or stops.

import { useMemo } from 'react';

import { type Addresses, PLACES_MAX, useAddresses } from '../addresses/useAddresses';
import type { FleetReport } from '../api/types';
import { useWords } from '../settings';
import { type Order, inOrder } from './tables';

/** `note`: a sentence for the reader of the report, if it has addresses. */
export function useReportAddresses(
  report: FleetReport | undefined,
  { order, keyForm }: Order,
): Addresses & { note: string | null } {
  const { t } = useWords();
  const places = useMemo(() => {
    if (!report) return [];
    const all = inOrder(report, { order, keyForm }).flatMap(
      ({ vehicle: { trips = [], stops = [] } }) => [
        ...trips.flatMap(({ origin, destination }) =>
          destination ? [origin, destination] : origin,
        ),
        ...stops.map(({ place }) => place),
      ],
    );
    // More could not be looked up, even if each trip begins where the one before has ended.
    return all.filter(({ name }) => name === null).slice(0, 2 * PLACES_MAX);
  }, [report, order, keyForm]);
  const addresses = useAddresses(places);
  const hasAny = places.some((place) => addresses.addressOf(place) !== null);
  return { ...addresses, note: hasAny ? t('address.note', { count: PLACES_MAX }) : null };
}

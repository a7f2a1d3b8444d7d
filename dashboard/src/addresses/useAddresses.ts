// Street addresses of places, if the node has a server for them. The page asks for one at a time,
// and shows coordinates until it has the answer.

import { useQuery } from '@tanstack/react-query';
import { useId, useMemo, useState } from 'react';

import { Refused, call } from '../api/client';
import type { Address } from '../api/types';
import { useShared } from '../context';
import type { AddressOf, Place } from '../fences/places';
import { useValue } from '../ui/observable';

/** Places of one view. The node may look up as few as one in a second. */
export const PLACES_MAX = 200;
/** Addresses that the page remembers. */
const KEPT_MAX = 2000;
const ATTEMPTS_MAX = 3;
const RETRY_MS = 6000;

/** By `cellOf`. Null: the server knows no address there. */
const known = new Map<string, string | null>();

/** The node rounds a position in the same way. */
const cellOf = ({ lon, lat }: Place) => `${lon.toFixed(4)},${lat.toFixed(4)}`;

async function lookUp(cell: string, signal: AbortSignal): Promise<void> {
  for (let attempt = 1; ; attempt += 1) {
    try {
      const { address } = await call<Address>(`address?near=${cell}`, { signal });
      if (known.size >= KEPT_MAX) known.delete(known.keys().next().value!);
      known.set(cell, address);
      return;
    } catch (problem) {
      const mayPass = problem instanceof Refused && [429, 503].includes(problem.status);
      if (!mayPass || attempt === ATTEMPTS_MAX) throw problem;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

export interface Addresses {
  addressOf: AddressOf;
  /** The places that wait for their answer. */
  waiting: number;
}

export function useAddresses(places: Place[]): Addresses {
  const isOn = useValue(useShared().session.config)?.dashboard.addresses === true;
  // One text, so that the same places in a new list cause no new requests.
  const cells = isOn ? [...new Set(places.map(cellOf))].slice(0, PLACES_MAX).join(' ') : '';
  const [progress, setProgress] = useState({ cells: '', waiting: 0 });
  // Two views of the same places each need their own progress.
  const viewId = useId();
  useQuery({
    queryKey: ['addresses', viewId, cells],
    queryFn: async ({ signal }) => {
      const missing = cells.split(' ').filter((cell) => !known.has(cell));
      try {
        for (const [done, cell] of missing.entries()) {
          setProgress({ cells, waiting: missing.length - done });
          await lookUp(cell, signal);
        }
      } catch (problem) {
        // The coordinates stay, and the log of the node has the reason.
        if (!signal.aborted) console.warn('No addresses:', problem);
      }
      if (missing.length && !signal.aborted) setProgress({ cells, waiting: 0 });
      return null;
    },
    enabled: cells !== '',
    notifyOnChangeProps: [],
  });
  // A new function after each answer, so that the texts are made again.
  return useMemo(
    () => ({
      addressOf: (place) => known.get(cellOf(place)) ?? null,
      waiting: progress.cells === cells ? progress.waiting : 0,
    }),
    [progress, cells],
  );
}

// Trips with their places. Each one leads to its way on the map.

import { useAddresses } from '../addresses/useAddresses';
import type { Trip } from '../api/types';
import { useShared } from '../context';
import { unnamedEnds } from '../fences/places';
import { useWords } from '../settings';
import { CompleteSince } from '../ui/CompleteSince';
import { useValue } from '../ui/observable';
import type { Entries } from './past';
import { pastLink } from './replay';
import { tripInWords, wayInWords } from './words';

interface Props {
  vehicleKey: string;
  trips: Entries<Trip> | undefined;
  /** The text for a period without trips. */
  none: string;
  /** The day that the page names already. Its times need no date. */
  dayMs?: number;
  chosen?: Trip;
  /** Takes the place of the links. */
  onChoose?: (trip: Trip) => void;
}

export function Trips({ vehicleKey, trips, none, dayMs, chosen, onChoose }: Props) {
  const { session } = useShared();
  const { t, format } = useWords();
  const fences = useValue(session.fences);
  const { addressOf } = useAddresses(unnamedEnds(trips?.data ?? [], fences));
  if (!trips) return null;
  const words = (trip: Trip) => (
    <>
      <b>{wayInWords(trip, fences, t, addressOf)}</b>
      <span className="quiet">{tripInWords(trip, t, format, dayMs)}</span>
    </>
  );
  return (
    <>
      {!trips.data.length && trips.completeSinceMs === null && <p className="quiet">{none}</p>}
      <ul className="trips">
        {trips.data.map((trip) => (
          <li key={trip.start.ts}>
            {onChoose ? (
              <button type="button" aria-pressed={trip === chosen} onClick={() => onChoose(trip)}>
                {words(trip)}
              </button>
            ) : (
              <a className="button" href={pastLink(vehicleKey, trip.start.ts, true)}>
                {words(trip)}
              </a>
            )}
          </li>
        ))}
      </ul>
      <CompleteSince ms={trips.completeSinceMs} />
    </>
  );
}

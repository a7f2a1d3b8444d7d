// Trips in their order, with the stops between them. Each trip leads to its way on the map.

import { useAddresses } from '../addresses/useAddresses';
import { useNearTown } from '../addresses/useNearTown';
import type { Trip } from '../api/types';
import { useShared } from '../context';
import { NamePlace } from '../fences/NamePlace';
import { type Place, nameOrCoordinates, unnamedEnds } from '../fences/places';
import { useWords } from '../settings';
import { CompleteSince } from '../ui/CompleteSince';
import { StatusMark } from '../ui/StatusMark';
import { useValue } from '../ui/observable';
import type { Entries } from './past';
import { pastLink } from './replay';
import { timesInWords, wayInWords } from './words';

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

/** The difference of two times as a clock without seconds shows them, unless that is none. */
const shownMs = (fromMs: number, toMs: number) =>
  toMs - (toMs % 60_000) - (fromMs - (fromMs % 60_000)) || toMs - fromMs;

export function Trips({ vehicleKey, trips, none, dayMs, chosen, onChoose }: Props) {
  const { session } = useShared();
  const { t, format } = useWords();
  const fences = useValue(session.fences);
  const { addressOf } = useAddresses(unnamedEnds(trips?.data ?? [], fences));
  const nearTown = useNearTown(fences);
  if (!trips) return null;
  const wordsOf = (place: Place) => addressOf(place) ?? nearTown(place);
  const stop = (place: Trip['start'], seconds: number | null) => (
    <div className="stop">
      <StatusMark status="parked" />
      <span>{nameOrCoordinates(place, fences, wordsOf)}</span>
      {seconds ? (
        <span className="quiet">
          {t('trip.stop', {
            duration: format.duration(shownMs(place.ts, place.ts + seconds * 1000)),
          })}
        </span>
      ) : null}
      <NamePlace place={place} />
    </div>
  );
  const words = (trip: Trip) => (
    <>
      <b>{timesInWords(trip, t, format, dayMs)}</b>
      {trip.end && (
        <span className="quiet">{format.duration(shownMs(trip.start.ts, trip.end.ts))}</span>
      )}
      <b className="distance">{format.distance(trip.distance_m)}</b>
      {trip.carried && <small>{t('trip.carried')}</small>}
      {trip.estimated && <small>{t('trip.estimated')}</small>}
      <span className="hidden">{wayInWords(trip, fences, t, wordsOf)}</span>
    </>
  );
  return (
    <>
      {!trips.data.length && trips.completeSinceMs === null && <p className="quiet">{none}</p>}
      <ol className="trips">
        {trips.data.map((trip, at) => (
          <li key={trip.start.ts} className={trip.carried ? 'carried' : undefined}>
            {at === 0 && stop(trip.start, null)}
            {onChoose ? (
              <button
                type="button"
                className="trip"
                aria-pressed={trip === chosen}
                onClick={() => onChoose(trip)}
              >
                {words(trip)}
              </button>
            ) : (
              <a className="button trip" href={pastLink(vehicleKey, trip.start.ts, true)}>
                {words(trip)}
              </a>
            )}
            {trip.end && stop(trip.end, trip.stop_s)}
          </li>
        ))}
      </ol>
      <CompleteSince ms={trips.completeSinceMs} />
    </>
  );
}

// Reads one day of a vehicle: its way, its trips, its alerts and its sums.

import { useMemo } from 'react';

import { severityOf } from '../alerts/severity';
import { withoutVisits } from '../alerts/visits';
import { Refused, call } from '../api/client';
import type { FleetReport } from '../api/types';
import type { Span } from '../i18n/calendar';
import type { Words } from '../i18n/words';
import type { Session } from '../live/session';
import { useValue } from '../ui/observable';
import { type Named, readAlerts, readPlace, readTrips, usePast } from './past';
import { readTrail } from './trail';
import type { Vehicle } from './vehicle';

/** More than a day with a position in each second. */
const POINTS_MAX = 100_000;

/** The trips and alerts of a day, and the way of the day or of its chosen trip. */
export function useDay(session: Session, { key }: Named, day: Span, tripMs: number | null) {
  const trips = usePast(session, ['trips', key, day], (signal) => readTrips({ key }, day, signal));
  const trip = trips.answer?.data.find(({ start }) => start.ts === tripMs);
  const [sinceMs, untilMs] = trip ? [trip.start.ts, trip.end?.ts] : [day.sinceMs, day.untilMs];
  const isTrip = trip !== undefined;
  const read = async (signal: AbortSignal) => {
    const [trail, before] = await Promise.all([
      readTrail({ key }, { sinceMs, untilMs }, signal, POINTS_MAX),
      readPlace({ key }, sinceMs, signal),
    ]);
    // The last position before a trip may be hours old, but the trip begins at its place.
    return {
      ...trail,
      data: isTrip && before ? [{ ...before, ts: sinceMs }, ...trail.data] : trail.data,
      before,
    };
  };
  const hasPeriod = tripMs === null || trips.answer !== undefined;
  const way = usePast(session, hasPeriod ? ['way', key, sinceMs, untilMs, isTrip] : null, read);
  const events = usePast(session, ['alerts', key, day], (signal) =>
    readAlerts({ key }, day, signal),
  );
  const fences = useValue(session.fences);
  const alerts = useMemo(
    () =>
      withoutVisits(events.answer?.data ?? [], fences).filter((one) => severityOf(one) !== 'info'),
    [events.answer, fences],
  );
  const error = trips.error ?? way.error ?? events.error;
  const alertsSinceMs = events.answer?.completeSinceMs;
  return { trips: trips.answer, trip, way: way.answer, alerts, alertsSinceMs, error };
}

async function readDays(query: string, signal: AbortSignal) {
  try {
    const { vehicles } = await call<FleetReport>(`reports/distance?${query}`, { signal });
    return vehicles.flatMap(({ days = [] }) => days);
  } catch (error) {
    // A node of release 0.3 lacks the route.
    if (error instanceof Refused && error.status === 404) return [];
    throw error;
  }
}

/**
 * The sums of a day, as names and values. They come from the report of distances, which divides a
 * trip at midnight and leaves out carried ways.
 */
export function useDaySums(session: Session, vehicle: Vehicle, date: string, words: Words) {
  const { t, format, zone } = words;
  const device = `${vehicle.region}/${vehicle.device}`;
  const query = new URLSearchParams({ from: date, to: date, time_zone: zone, device }).toString();
  const { answer, error } = usePast(session, ['sums', query], (signal) => readDays(query, signal));
  if (!answer?.length) return { sums: [], error };
  // A day has several rows if the driver has changed.
  const sum = (name: 'distance_m' | 'driving_ms' | 'trips') =>
    answer.reduce((all, row) => all + row[name], 0);
  const sums = [
    [t('earlier.sum.distance'), format.distance(sum('distance_m'))],
    [t('earlier.sum.driving'), format.duration(sum('driving_ms'))],
    [t('earlier.sum.trips'), format.number(sum('trips'))],
  ];
  return { sums, error };
}

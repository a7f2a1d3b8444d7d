// The sums of a vehicle's day. They come from the report of distances, which divides a trip at
// midnight and leaves out carried ways.

import { Refused, call } from '../api/client';
import type { FleetReport } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { ErrorText } from '../ui/messages';
import { usePast } from './past';
import type { Vehicle } from './vehicle';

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

export function DaySums({ vehicle, date }: { vehicle: Vehicle; date: string }) {
  const { session } = useShared();
  const { t, format, zone } = useWords();
  const device = `${vehicle.region}/${vehicle.device}`;
  const query = new URLSearchParams({ from: date, to: date, time_zone: zone, device }).toString();
  const { answer, error } = usePast(session, ['sums', query], (signal) => readDays(query, signal));
  if (!answer?.length) return <ErrorText text={error} />;
  // A day has several rows if the driver has changed.
  const sum = (name: 'distance_m' | 'driving_ms' | 'trips') =>
    answer.reduce((all, row) => all + row[name], 0);
  const sums = [
    [t('earlier.sum.distance'), format.distance(sum('distance_m'))],
    [t('earlier.sum.driving'), format.duration(sum('driving_ms'))],
    [t('earlier.sum.trips'), format.number(sum('trips'))],
  ];
  return (
    <dl className="day-sums">
      {sums.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

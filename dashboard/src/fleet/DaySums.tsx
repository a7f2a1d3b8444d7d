// The sums of a vehicle's day.

import { useShared } from '../context';
import { useWords } from '../settings';
import { ErrorText } from '../ui/messages';
import { useDaySums } from './day';
import type { Vehicle } from './vehicle';

export function DaySums({ vehicle, date }: { vehicle: Vehicle; date: string }) {
  const { session } = useShared();
  const { sums, error } = useDaySums(session, vehicle, date, useWords());
  if (!sums.length) return <ErrorText text={error} />;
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

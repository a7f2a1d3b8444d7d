// A vehicle in the list: its marker, its name, what it does, and where.

import { memo } from 'react';

import { useNearTown } from '../addresses/useNearTown';
import type { DescribedVehicle } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { useNow } from '../ui/clock';
import { useValue } from '../ui/observable';
import { VehicleIcon } from '../vehicles/VehicleIcon';
import { type Vehicle, statusOf } from './vehicle';
import { fenceNames, shortly } from './words';

interface Props {
  vehicleKey: string;
  vehicle: Vehicle | undefined;
  description: DescribedVehicle | undefined;
  /** The number of its open critical alerts. */
  criticalCount: number;
}

/** Drawn again only if its own vehicle has changed. */
export const VehicleRow = memo(function VehicleRow(props: Props) {
  const { vehicleKey, vehicle, description, criticalCount } = props;
  const { t, format } = useWords();
  const now = useNow();
  const fences = useValue(useShared().session.fences);
  const nearTown = useNearTown(fences);
  const state = vehicle ? shortly(vehicle, t, format, now) : t('about.silent');
  const place =
    vehicle && (fenceNames(vehicle, fences).slice(0, 2).join(' · ') || nearTown(vehicle.fix));
  const status = vehicle ? statusOf(vehicle) : 'offline';
  return (
    <>
      <VehicleIcon icon={description?.icon} status={status} isCritical={criticalCount > 0} />
      <span className="row-text">
        <span>
          <b>{description?.name ?? (vehicle ?? description)?.device ?? vehicleKey}</b>{' '}
          {description?.plate && <span className="plate">{description.plate}</span>}
        </span>
        <span className="quiet">{[state, place].filter(Boolean).join(' · ')}</span>
      </span>
      {criticalCount > 0 && (
        <b className="critical-count">{t('fleet.critical', { count: criticalCount })}</b>
      )}
    </>
  );
});

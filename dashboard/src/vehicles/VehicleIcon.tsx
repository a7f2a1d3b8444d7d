// A vehicle as its marker on the map shows it, with its kind and state for screen readers.

import type { Status } from '../fleet/vehicle';
import { useWords } from '../settings';
import { VEHICLE_PATHS, pictureOf } from './pictures';

interface Props {
  icon: string | undefined;
  status?: Status;
  isCritical?: boolean;
}

export function VehicleIcon({ icon, status, isCritical = false }: Props) {
  const { t } = useWords();
  const kind = pictureOf(icon);
  const label = [kind === icon && t(`icon.${kind}`), status && t(`status.${status}`)]
    .filter(Boolean)
    .join(', ');
  if (!label) return null;
  return (
    <svg
      className="icon vehicle-icon"
      data-state={isCritical ? 'critical' : status}
      viewBox="0 0 24 24"
      role="img"
      aria-label={label}
    >
      <path d={VEHICLE_PATHS[kind]} />
    </svg>
  );
}

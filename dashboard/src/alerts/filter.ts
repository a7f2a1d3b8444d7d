// Which alerts a list shows, and which ones notify. The filter is part of the page's address, so
// that a view can be kept and shared.

import type { Alert } from '../api/types';
import { searchable } from '../ui/searchable';

export interface Filter {
  /** Part of the id, the name, the plate, the group or the driver of the vehicle. */
  device: string;
  /** Id of a fence, or empty. */
  fence: string;
  /** Types; empty for all. */
  types: string[];
  /** Length of the time range, hours. */
  hours: number;
  /** Whether acknowledged alerts are hidden. */
  isOpen: boolean;
}

export const EVERYTHING: Filter = { device: '', fence: '', types: [], hours: 1, isOpen: false };
export const RANGES_H = [1, 6, 24, 168] as const;

/** Whether an alert passes, whatever its time. */
export function passes(alert: Alert, filter: Filter): boolean {
  const names = [alert.device, ...Object.values(alert.vehicle ?? {})];
  const wanted = searchable(filter.device.trim());
  return (
    names.some((name) => searchable(name).includes(wanted)) &&
    (!filter.fence || alert.fence?.id === filter.fence) &&
    (!filter.types.length || filter.types.includes(alert.type))
  );
}

/** The same conditions for the node, which compares names with patterns. */
export const toConditions = ({ device, fence, types }: Filter) => ({
  types,
  devices: device.trim() ? [`*${device.trim()}*`] : [],
  fences: fence ? [fence] : [],
});

export function toQuery(filter: Filter): string {
  const query = new URLSearchParams();
  // Not trimmed: the next word of the name may follow.
  if (filter.device.trim()) query.set('vehicle', filter.device);
  if (filter.fence) query.set('fence', filter.fence);
  if (filter.types.length) query.set('types', filter.types.join(','));
  if (filter.hours !== EVERYTHING.hours) query.set('hours', String(filter.hours));
  if (filter.isOpen) query.set('open', '1');
  return query.toString();
}

export function fromQuery(query: URLSearchParams): Filter {
  const hours = Number(query.get('hours'));
  return {
    device: query.get('vehicle') ?? '',
    fence: query.get('fence') ?? '',
    types: (query.get('types') ?? '').split(',').filter(Boolean),
    hours: (RANGES_H as readonly number[]).includes(hours) ? hours : EVERYTHING.hours,
    isOpen: query.get('open') === '1',
  };
}

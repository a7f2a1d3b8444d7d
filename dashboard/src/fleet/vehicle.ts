// One vehicle, as the page shows it: pure functions from the data of the API.
//
// devices, positions, alerts ─► **vehicle** ─► fleet ─► map, list, details

import type {
  Alert,
  Config,
  DescribedVehicle,
  Description,
  Device,
  EnrichedPosition,
  Fix,
} from '../api/types';
import type { User } from '../api/user';
import { bearingDeg, distanceM } from '../geo/geo';
import { searchable } from '../ui/searchable';

/** Below this distance, the direction between two fixes is mostly their error. */
const DIRECTION_MIN_M = 15;

export type Status = 'moving' | 'parked' | 'offline';

export interface Vehicle {
  /** Unique in the fleet: the device, with its region if regions separate equal names. */
  key: string;
  device: string;
  region: string;
  isOnline: boolean;
  isMoving: boolean;
  /** Arrival at the present place, epoch milliseconds. */
  since: number;
  /** The last message, epoch milliseconds. */
  heard: number;
  /** Direction of travel, degrees; from the last two fixes if the device reports none. */
  courseDeg: number | null;
  speedMps: number | null;
  odometerM: number;
  fences: string[];
  fix: Fix;
  description?: DescribedVehicle | undefined;
}

export const statusOf = (vehicle: Vehicle): Status =>
  !vehicle.isOnline ? 'offline' : vehicle.isMoving ? 'moving' : 'parked';

/** The name that people use. */
export const labelOf = ({ device, description }: Vehicle) => description?.name ?? device;

/** Whether a description contains `wanted`, which is `searchable`. */
export function describes(description: Description | undefined, wanted: string): boolean {
  if (!description) return false;
  const { name, plate, group, driver } = description;
  // People write the same plate with spaces, with hyphens, and without both.
  const plain = (text: string) => text.replace(/[\s-]/g, '');
  return (
    [name, group, driver].some((text) => text && searchable(text).includes(wanted)) ||
    (plate !== undefined && plain(searchable(plate)).includes(plain(wanted) || wanted))
  );
}

/** The devices whose keys begin with their region, since others may have the same name. */
export type KeyForm = 'names' | 'regions' | 'regionsOfTenants';

/** The form that tells apart all devices that a user sees. */
export function keyFormOf(config: Config, { tenant, regions }: User): KeyForm {
  // A device keeps its name in all regions `NAME:…` of a tenant.
  const scopes = new Set(regions?.map((region) => region.split(':')[0]));
  if (tenant && scopes.size <= 1) return 'names';
  if (config.geo.device_scope === 'region') return 'regions';
  return config.dashboard.tenants ? 'regionsOfTenants' : 'names';
}

export function keyOf({ device, region }: { device: string; region: string }, form: KeyForm) {
  const hasRegion = form === 'regions' || (form === 'regionsOfTenants' && region.includes(':'));
  return hasRegion ? `${region}/${device}` : device;
}

/** Whether an alert is about a vehicle, and not about the one with the same name elsewhere. */
export const isAbout = (alert: Alert, { key, device, region }: Vehicle) =>
  alert.device === device && (!key.includes('/') || alert.region === region);

export function fromDevice(device: Device, keyForm: KeyForm, known?: Vehicle): Vehicle {
  const isOlder = known && known.fix.ts > device.position.ts;
  const fix = isOlder ? known.fix : device.position;
  return {
    key: keyOf(device, keyForm),
    device: device.device,
    region: device.region,
    isOnline: device.state === 'online',
    isMoving: device.motion === 'moving',
    since: device.since,
    heard: Math.max(device.heard, known?.heard ?? 0),
    courseDeg: courseOf(fix, known),
    speedMps: fix.speed_mps ?? known?.speedMps ?? null,
    odometerM: device.odometer_m,
    fences: isOlder ? known.fences : device.fences,
    fix,
  };
}

/** The vehicle after a position; `known` itself if that is not newer. */
export function withPosition(
  position: EnrichedPosition,
  keyForm: KeyForm,
  known?: Vehicle,
): Vehicle {
  if (known && (position.late || position.ts <= known.fix.ts)) return known;
  const { isStored, ...fix } = position;
  const heard = position.received_ts ?? position.ts;
  return {
    key: keyOf(position, keyForm),
    device: position.device,
    region: position.region,
    isOnline: !isStored || (known?.isOnline ?? true),
    isMoving: known?.isMoving ?? true,
    since: known?.since ?? position.ts,
    heard: Math.max(heard, known?.heard ?? 0),
    courseDeg: courseOf(position, known),
    speedMps: position.speed_mps ?? position.speed_calc_mps ?? null,
    odometerM: position.odometer_calc_m ?? known?.odometerM ?? 0,
    fences: position.fences ?? known?.fences ?? [],
    fix,
  };
}

function courseOf(fix: Fix, known?: Vehicle): number | null {
  if (fix.course_deg !== undefined) return fix.course_deg;
  if (!known) return null;
  const [from, to] = [known.fix, fix].map(({ lon, lat }) => [lon, lat]) as [number[], number[]];
  return distanceM(from, to) < DIRECTION_MIN_M ? known.courseDeg : bearingDeg(from, to);
}

/** The vehicle after an alert: its state and its fences change with some types. */
export function withAlert(vehicle: Vehicle, alert: Alert): Vehicle {
  const fence = alert.fence?.id;
  const without = vehicle.fences.filter((id) => id !== fence);
  switch (alert.type) {
    case 'deviceOnline':
      return { ...vehicle, isOnline: true };
    case 'deviceOffline':
    case 'deviceInactive':
      return { ...vehicle, isOnline: false };
    case 'deviceMoving':
      return { ...vehicle, isMoving: true, since: alert.ts };
    case 'deviceStopped':
      return { ...vehicle, isMoving: false, since: alert.ts - (alert.dwell_ms ?? 0) };
    case 'geofenceEnter':
      return fence ? { ...vehicle, fences: [...without, fence].sort() } : vehicle;
    case 'geofenceExit':
      return fence ? { ...vehicle, fences: without } : vehicle;
    default:
      return vehicle;
  }
}

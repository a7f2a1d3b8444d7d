// The descriptions of the vehicles: their names, plates, groups and drivers.
//
// HTTP API ─► **descriptions** ─► fleet ─► list, map, details, reports

import { useQuery } from '@tanstack/react-query';

import { Refused, Unreachable, call, list, segment, versionOf } from '../api/client';
import type { Config, DescribedVehicle, Description } from '../api/types';
import type { Fleet } from '../fleet/fleet';
import { keyOf } from '../fleet/vehicle';
import type { EarlierVehicle } from './validity';

export const ICONS = [
  'car',
  'van',
  'truck',
  'bus',
  'motorcycle',
  'bicycle',
  'tractor',
  'boat',
  'person',
] as const;

const CHECK_MS = 10_000;
/** For a user with regions, the node cannot tell whether the list has changed. */
const READ_AGAIN_MS = 120_000;
/** A change waits for the fences of its groups. */
export const CHANGE_TIMEOUT_MS = 60_000;

/** A device, with its region if the node needs one. */
export type DeviceName = Pick<DescribedVehicle, 'device' | 'region'>;

const keyIn = (fleet: Fleet, { device, region = '' }: DeviceName) =>
  keyOf({ device, region }, fleet.keyForm);

export function pathOf({ device, region }: DeviceName, below = '', parameters = {}): string {
  const query = new URLSearchParams({ ...parameters, ...(region && { region }) }).toString();
  return `vehicles/${segment(device)}${below}${query && `?${query}`}`;
}

/** The earlier descriptions of a device, newest first. */
export async function readEarlier(of: DeviceName, signal: AbortSignal): Promise<EarlierVehicle[]> {
  try {
    const { data } = await call<{ data: EarlierVehicle[] }>(pathOf(of, '/earlier'), { signal });
    return data.reverse();
  } catch (error) {
    // A node of release 0.3 lacks the route.
    if (error instanceof Refused && error.status === 404) return [];
    throw error;
  }
}

export async function readDescriptions(fleet: Fleet): Promise<void> {
  const { data } = await list<DescribedVehicle>('vehicles');
  fleet.describe(new Map(data.map((one) => [keyIn(fleet, one), one])));
}

/** Reads the descriptions unless they have the version `known`. Returns their version. */
async function readIfChanged(fleet: Fleet, known: string | undefined): Promise<string> {
  try {
    const clockVersion = String(Math.floor(Date.now() / READ_AGAIN_MS));
    const version = (await versionOf('vehicles?limit=1')) ?? clockVersion;
    if (version !== known) await readDescriptions(fleet);
    return version;
  } catch (error) {
    // The session reports a node that refuses or does not answer.
    if (!(error instanceof Refused || error instanceof Unreachable)) console.error(error);
    throw error;
  }
}

/** Keeps the descriptions of a fleet current. */
export function useDescriptions(fleet: Fleet, config: Config | null): void {
  useQuery({
    // The configuration says which form the keys of the vehicles have.
    queryKey: ['descriptions', config],
    queryFn: ({ client, queryKey }) => readIfChanged(fleet, client.getQueryData<string>(queryKey)),
    enabled: config !== null,
    refetchInterval: CHECK_MS,
    // The fleet tells its views of a change.
    notifyOnChangeProps: [],
  });
}

/** Stores a description; null removes it. Returns the key of the vehicle. */
export async function storeDescription(
  fleet: Fleet,
  name: DeviceName,
  body: Description | null,
  past: Record<string, string>,
): Promise<string> {
  const change = body ? ({ method: 'PUT', body } as const) : ({ method: 'DELETE' } as const);
  const options = { ...change, timeoutMs: CHANGE_TIMEOUT_MS };
  const stored = await call<DescribedVehicle | undefined>(pathOf(name, '', past), options);
  const key = keyIn(fleet, name);
  // The correction of a time that has ended leaves the present description as it is.
  if (past['until']) return key;
  const all = new Map(fleet.snapshot.get().descriptions);
  if (stored) all.set(key, stored);
  else all.delete(key);
  fleet.describe(all);
  return key;
}

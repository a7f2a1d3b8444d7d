// All vehicles by their keys. The work for a change does not depend on the size of the fleet. Lists
// and counts follow once a second, however many messages come.
//
// positions, alerts ─► **fleet** ─► map (changed vehicles), lists (snapshots)

import type { Alert, DescribedVehicle, Device, EnrichedPosition, Fence } from '../api/types';
import { idOf, nameOf } from '../fences/draft';
import { type Box, boxAround } from '../geo/geo';
import { Observable } from '../ui/observable';
import { searchable } from '../ui/searchable';
import {
  type KeyForm,
  type Status,
  type Vehicle,
  describes,
  fromDevice,
  keyOf,
  statusOf,
  withAlert,
  withPosition,
} from './vehicle';

const LIST_EVERY_MS = 1000;

/** What components see: the same map in a new object after each change. */
export interface Snapshot {
  vehicles: ReadonlyMap<string, Vehicle>;
  counts: Record<Status, number>;
  /** Sorted by name. Changes only when vehicles come or go. */
  keys: readonly string[];
  /** By key. */
  descriptions: ReadonlyMap<string, DescribedVehicle>;
  /** Keys of the described vehicles that have no position, sorted by name. */
  silent: readonly string[];
  groups: readonly string[];
  isLoaded: boolean;
}

const EMPTY: Snapshot = {
  vehicles: new Map(),
  counts: { moving: 0, parked: 0, offline: 0 },
  keys: [],
  descriptions: new Map(),
  silent: [],
  groups: [],
  isLoaded: false,
};

export class Fleet {
  readonly snapshot = new Observable<Snapshot>(EMPTY);
  private readonly vehicles = new Map<string, Vehicle>();
  private readonly counts = { ...EMPTY.counts };
  private descriptions = EMPTY.descriptions;
  private areKeysOld = false;
  private changed: string[] = [];
  private readonly listeners = new Set<(keys: string[]) => void>();
  private timer: ReturnType<typeof setTimeout> | undefined;
  keyForm: KeyForm = 'names';

  get size(): number {
    return this.vehicles.size;
  }

  get = (key: string): Vehicle | undefined => this.vehicles.get(key);

  /** The name that people use for a device. */
  nameOf = (named: { device: string; region: string }): string =>
    this.descriptions.get(keyOf(named, this.keyForm))?.name ?? named.device;

  /**
   * Calls `listener` at once with the keys of vehicles that came, changed or went; first with those
   * of all vehicles. Returns a function that ends this.
   */
  follow(listener: (keys: string[]) => void): () => void {
    this.listeners.add(listener);
    listener([...this.vehicles.keys()]);
    return () => this.listeners.delete(listener);
  }

  /** Takes the list of all devices. Those that it lacks were forgotten. */
  replace(devices: Device[]): void {
    const listed = new Set<string>();
    for (const device of devices) {
      const key = keyOf(device, this.keyForm);
      listed.add(key);
      this.put(fromDevice(device, this.keyForm, this.vehicles.get(key)));
    }
    for (const key of this.vehicles.keys()) if (!listed.has(key)) this.remove(key);
    this.tell();
    this.publish(true);
  }

  /** Takes the descriptions of all vehicles. */
  describe(descriptions: ReadonlyMap<string, DescribedVehicle>): void {
    this.descriptions = descriptions;
    for (const vehicle of this.vehicles.values()) this.put(vehicle);
    this.areKeysOld = true;
    this.tell();
    this.publish();
  }

  addPositions(positions: EnrichedPosition[]): void {
    for (const position of positions) {
      const known = this.vehicles.get(keyOf(position, this.keyForm));
      this.put(withPosition(position, this.keyForm, known));
    }
    this.tell();
  }

  addAlerts(alerts: Alert[]): void {
    for (const alert of alerts) {
      const known = this.vehicles.get(keyOf(alert, this.keyForm));
      if (known) this.put(withAlert(known, alert));
    }
    this.tell();
  }

  private put(given: Vehicle): void {
    const description = this.descriptions.get(given.key);
    const vehicle = given.description === description ? given : { ...given, description };
    const known = this.vehicles.get(vehicle.key);
    if (known === vehicle) return;
    if (known) this.counts[statusOf(known)] -= 1;
    else this.areKeysOld = true;
    this.counts[statusOf(vehicle)] += 1;
    this.vehicles.set(vehicle.key, vehicle);
    this.changed.push(vehicle.key);
  }

  private remove(key: string): void {
    this.counts[statusOf(this.vehicles.get(key)!)] -= 1;
    this.vehicles.delete(key);
    this.areKeysOld = true;
    this.changed.push(key);
  }

  /** Maps hear of changes at once, and lists a little later. */
  private tell(): void {
    if (!this.changed.length) return;
    const { changed } = this;
    this.changed = [];
    this.listeners.forEach((listener) => listener(changed));
    this.timer ??= setTimeout(() => this.publish(), LIST_EVERY_MS);
  }

  private publish(isLoaded = this.snapshot.get().isLoaded): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    const { vehicles, descriptions } = this;
    const { keys, silent, groups } = this.areKeysOld ? this.sorted() : this.snapshot.get();
    this.areKeysOld = false;
    const counts = { ...this.counts };
    this.snapshot.set({ vehicles, counts, keys, descriptions, silent, groups, isLoaded });
  }

  private sorted(): Pick<Snapshot, 'keys' | 'silent' | 'groups'> {
    const { vehicles, descriptions } = this;
    const { compare } = new Intl.Collator(undefined, { numeric: true });
    const byName = (keys: string[]) =>
      keys
        .map((key) => ({ key, name: descriptions.get(key)?.name ?? key }))
        .sort((a, b) => compare(a.name, b.name))
        .map(({ key }) => key);
    const groups = new Set([...descriptions.values()].flatMap(({ group }) => group ?? []));
    return {
      keys: byName([...vehicles.keys()]),
      silent: byName([...descriptions.keys()].filter((key) => !vehicles.has(key))),
      groups: [...groups].sort(compare),
    };
  }
}

export const boxOfAll = (vehicles: ReadonlyMap<string, Vehicle>): Box | null =>
  boxAround([...vehicles.values()].map(({ fix }) => [fix.lon, fix.lat]));

/** The vehicles whose id or description, or the name of a fence around them, contains `text`. */
export function search(
  { vehicles, keys, descriptions }: Snapshot,
  text: string,
  status: Status | null,
  fences: Fence[] = [],
): readonly string[] {
  const wanted = searchable(text.trim());
  if (!wanted && !status) return keys;
  const has = (name: string) => searchable(name).includes(wanted);
  const found = new Set(fences.filter((fence) => has(nameOf(fence))).map(idOf));
  return keys.filter((key) => {
    const vehicle = vehicles.get(key);
    if (status && (!vehicle || statusOf(vehicle) !== status)) return false;
    if (has(key) || describes(descriptions.get(key), wanted)) return true;
    return vehicle?.fences.some((id) => found.has(id));
  });
}

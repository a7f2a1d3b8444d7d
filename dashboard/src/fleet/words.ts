// A vehicle in words: what it does, where, and since when.

import type { Fence, Fix, Trip } from '../api/types';
import { idOf, nameOf } from '../fences/draft';
import type { Format } from '../i18n/format';
import type { Translate } from '../i18n/text';
import { type Vehicle, statusOf } from './vehicle';

/** Slower than this is no speed that a person would name. */
const SPEED_MIN_MPS = 0.7;
/** A speed is not shown in the list for longer. */
const SPEED_MAX_AGE_MS = 120_000;
/** An older position does not say for certain where the vehicle was at a time. */
const PLACE_MAX_AGE_MS = 60_000;

/** The names of the fences by id, read once for each list of fences. */
const namesById = new WeakMap<Fence[], Map<string, string>>();

/** Names of the fences that the vehicle is in. */
export function fenceNames(vehicle: Vehicle, fences: Fence[]): string[] {
  let names = namesById.get(fences);
  if (!names) {
    names = new Map(fences.map((fence) => [idOf(fence), nameOf(fence)]));
    namesById.set(fences, names);
  }
  return vehicle.fences.map((id) => names.get(id) ?? id);
}

/** A short line, such as "43 km/h" or "parked for 2 h". */
export function shortly(vehicle: Vehicle, t: Translate, format: Format, now: number): string {
  const status = statusOf(vehicle);
  if (status === 'offline')
    return t('vehicle.short.offline', { duration: format.duration(now - vehicle.heard) });
  if (status === 'parked')
    return t('vehicle.short.parked', { duration: format.duration(now - vehicle.since) });
  const { speedMps, heard } = vehicle;
  const isRecent = now - heard < SPEED_MAX_AGE_MS;
  return speedMps !== null && speedMps >= SPEED_MIN_MPS && isRecent
    ? format.speed(speedMps)
    : t('status.moving');
}

/** Names in a sentence. Phones lack `Intl.ListFormat`. */
function inWords(names: string[], t: Translate): string {
  const last = names.at(-1) ?? '';
  return names.length > 1 ? t('list.and', { names: names.slice(0, -1).join(', '), last }) : last;
}

/** Whole sentences for the details. */
export function sentences(
  vehicle: Vehicle,
  fences: Fence[],
  t: Translate,
  format: Format,
  now: number,
): string[] {
  const names = fenceNames(vehicle, fences);
  const ago = t('vehicle.heard', { duration: format.duration(now - vehicle.heard) });
  const place = names.length ? ` ${t('vehicle.in', { fences: inWords(names, t) })}` : '';
  const status = statusOf(vehicle);
  if (status === 'offline') {
    const since = t('vehicle.offline', { duration: format.duration(now - vehicle.heard) });
    const last = names.length ? t('vehicle.lastIn', { fences: inWords(names, t) }) : '';
    return [`${since}${last}.`, t('vehicle.offline.why')];
  }
  if (status === 'parked') {
    const values = {
      time: format.time(vehicle.since),
      duration: format.duration(now - vehicle.since),
    };
    return [`${t('vehicle.parked', values)}${place}.`, ago];
  }
  const { speedMps, courseDeg } = vehicle;
  const speed =
    speedMps !== null && speedMps >= SPEED_MIN_MPS
      ? ` ${t('vehicle.at', { speed: format.speed(speedMps) })}`
      : '';
  const direction = courseDeg === null ? '' : ` ${format.direction(courseDeg)}`;
  return [`${t('vehicle.moving')}${direction}${speed}${place}.`, ago];
}

const coordinates = ({ lat, lon }: Fix) => `${lat.toFixed(5)}, ${lon.toFixed(5)}`;

/** What the last message says, as names and values. */
export function factsOf(vehicle: Vehicle, t: Translate, format: Format): [string, string][] {
  const { fix } = vehicle;
  const facts: [string, string | undefined | false][] = [
    [t('fact.battery'), fix.battery_pct !== undefined && format.percent(fix.battery_pct)],
    [t('fact.ignition'), fix.ignition !== undefined && t(fix.ignition ? 'on' : 'off')],
    [t('fact.alarm'), fix.alarm],
    [t('fact.odometer'), format.distance(fix.odometer_m ?? vehicle.odometerM)],
    [t('fact.region'), vehicle.region],
    [t('fact.position'), coordinates(fix)],
    [t('fact.accuracy'), fix.accuracy_m !== undefined && `± ${format.distance(fix.accuracy_m)}`],
  ];
  return facts.filter((fact): fact is [string, string] => Boolean(fact[1]));
}

export function tripInWords(trip: Trip, t: Translate, format: Format): string {
  const values = { from: format.time(trip.start.ts), distance: format.distance(trip.distance_m) };
  return trip.end
    ? t('trip.done', { ...values, to: format.time(trip.end.ts) })
    : t('trip.running', values);
}

/** Where a vehicle was at a time, by its last position up to then. */
export function placeInWords(fix: Fix | null, atMs: number, t: Translate, format: Format): string {
  const time = format.time(atMs);
  if (!fix) return t('earlier.none', { time });
  const values = { time, place: coordinates(fix) };
  return atMs - fix.ts < PLACE_MAX_AGE_MS
    ? t('earlier.place', values)
    : t('earlier.lastPlace', { ...values, duration: format.duration(atMs - fix.ts) });
}

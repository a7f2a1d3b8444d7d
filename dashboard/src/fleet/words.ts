// A vehicle in words: what it does, where, and since when.

import type { ExplainedFix, Fence, Fix, Trip } from '../api/types';
import { idOf, nameOf } from '../fences/draft';
import { type AddressOf, coordinates, nameOrCoordinates, placeName } from '../fences/places';
import { distanceM } from '../geo/geo';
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
  if (!vehicle.isMoving) {
    const duration = format.duration(now - vehicle.since);
    return t(status === 'offline' ? 'vehicle.short.asleep' : 'vehicle.short.parked', { duration });
  }
  if (status === 'offline')
    return t('vehicle.short.offline', { duration: format.duration(now - vehicle.heard) });
  const { speedMps, heard } = vehicle;
  if (speedMps === null || now - heard >= SPEED_MAX_AGE_MS) return t('status.moving');
  return speedMps >= SPEED_MIN_MPS ? format.speed(speedMps) : t('vehicle.short.standing');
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
  const { speedMps, courseDeg, isMoving, isOnline } = vehicle;
  const silence = { duration: format.duration(now - vehicle.heard) };
  const values = {
    fences: inWords(names, t),
    time: format.time(vehicle.since),
    duration: isMoving ? silence.duration : format.duration(now - vehicle.since),
    speed: format.speed(speedMps ?? 0),
    direction: format.direction(courseDeg ?? 0),
  };
  const doing = t(`vehicle.${activityOf(vehicle)}${names.length ? '.in' : ''}`, values);
  if (isOnline) return [doing, t('vehicle.heard', silence)];
  return [doing, t(isMoving ? 'vehicle.offline.why' : 'vehicle.asleep', silence)];
}

function activityOf({ isMoving, isOnline, speedMps, courseDeg }: Vehicle) {
  if (!isMoving) return 'parked';
  if (!isOnline) return 'offline';
  if (speedMps === null) return courseDeg === null ? 'driving' : 'driving.course';
  // The node calls it parked only after some minutes.
  if (speedMps < SPEED_MIN_MPS) return 'standing';
  return courseDeg === null ? 'driving.speed' : 'driving.both';
}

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

/** The times of a trip. Those of the day `dayMs`, by default today, have no date. */
export function timesInWords(trip: Trip, t: Translate, format: Format, dayMs?: number): string {
  const from = `${trip.estimated ? '≈\u00a0' : ''}${format.time(trip.start.ts, dayMs)}`;
  if (!trip.end) return t('trip.running', { from });
  return `${from} – ${format.time(trip.end.ts, dayMs)}`;
}

/** Such as "Depot North to Espoo". */
export function wayInWords(
  { start, end }: Trip,
  fences: Fence[],
  t: Translate,
  addressOf?: AddressOf,
): string {
  const from = nameOrCoordinates(start, fences, addressOf);
  if (!end) return t('trip.from', { from });
  return t('trip.way', { from, to: nameOrCoordinates(end, fences, addressOf) });
}

/** Where a vehicle was at a time, by its last position up to then. */
export function placeInWords(
  fix: Fix | null,
  atMs: number,
  fences: Fence[],
  t: Translate,
  format: Format,
  nearTown: AddressOf,
): string {
  const time = format.clock(atMs);
  if (!fix) return t('earlier.none', { time });
  const name = placeName(fix, fences);
  const duration = format.duration(atMs - fix.ts);
  const age = atMs - fix.ts < PLACE_MAX_AGE_MS ? 'place' : 'lastPlace';
  if (name !== null) return t(`earlier.${age}.in`, { time, duration, name });
  const place = nearTown(fix);
  if (place !== null) return t(`earlier.${age}.near`, { time, duration, place });
  return t(`earlier.${age}`, { time, duration, place: coordinates(fix) });
}

const REFUSALS = [
  'malformed',
  'missing',
  'out_of_range',
  'too_many',
  'outlier',
  'future',
  'no_fix',
] as const;

/** The way and the time from the fix that the node has compared this one with, if it is listed. */
function stepTo(fix: ExplainedFix, before: ExplainedFix[], format: Format) {
  const isAccepted = ({ result }: ExplainedFix) => result === 'reported' || result === 'filtered';
  const last = before.findLast(
    isAccepted(fix) ? ({ result }) => result === 'reported' : isAccepted,
  );
  // A fix has its time and its place, or neither.
  if (last?.ts === undefined || fix.ts === undefined) return null;
  return {
    distance: format.distance(distanceM([last.lon!, last.lat!], [fix.lon!, fix.lat!])),
    duration: format.duration(Math.abs(fix.ts - last.ts)),
  };
}

/** Why a message counted or not. `before` has the fixes that arrived before it, oldest first. */
export function resultInWords(
  fix: ExplainedFix,
  before: ExplainedFix[],
  t: Translate,
  format: Format,
): string {
  const { result, reason = '', ts, heard } = fix;
  // A reason may name a field after a colon.
  const refusal = REFUSALS.find((code) => code === reason.split(':')[0]);
  const code = result === 'rejected' && refusal ? refusal : result;
  if (code === 'future' && ts)
    return t('result.future.by', { duration: format.duration(ts - heard) });
  const isCompared =
    code === 'reported' || code === 'filtered' || code === 'late' || code === 'outlier';
  const step = stepTo(fix, before, format);
  return isCompared && step ? t(`result.${code}.by`, step) : t(`result.${code}`);
}

// Reads the tracks of a GPX file from the history of the node.

import { Refused } from '../api/client';
import { forAll } from '../api/parallel';
import type { Description, Fix } from '../api/types';
import { readTrail } from '../fleet/trail';
import { type KeyForm, keyOf } from '../fleet/vehicle';
import type { Span } from '../i18n/calendar';
import { readEarlier } from '../vehicles/descriptions';
import type { EarlierVehicle } from '../vehicles/validity';
import { readReport } from './read';
import { type Reading, type Subject, readEach } from './readEach';
import { type ReportRequest, fitsRequest } from './request';

/** Positions of one file. The browser holds all of them. */
const POINTS_MAX = 500_000;

export interface Track {
  name: string;
  device: string;
  points: Fix[];
}

interface TrackView {
  zone: string;
  keyForm: KeyForm;
  descriptions: ReadonlyMap<string, Description>;
}

type TrackedVehicle = Subject['vehicles'][number];

/** With a group or a driver, a device has a track for each period in which it had them. */
export async function readTracks(
  request: ReportRequest,
  reading: Reading,
  view: TrackView,
): Promise<Track[]> {
  const { span, signal } = reading;
  let parts = reading.vehicles.map((vehicle) => ({ vehicle, period: span }));
  if (request.group || request.driver) {
    const partsOf = async (vehicle: TrackedVehicle) => {
      const { key, device, region } = vehicle;
      const earlier = await readEarlier(key === device ? { device } : { device, region }, signal);
      const periods = periodsOf(request, span, earlier, view.descriptions.get(key));
      return periods.map((period) => ({ vehicle, period }));
    };
    parts = (await forAll(await withFormerVehicles(request, reading, view), partsOf)).flat();
  }
  const read = ({ vehicle, period }: (typeof parts)[number]) =>
    readTrail(vehicle, period, signal, POINTS_MAX + 1);
  const { data } = await readEach(parts, read, POINTS_MAX, reading);
  return parts.map(({ vehicle: { key } }, at) => {
    return { name: view.descriptions.get(key)?.name ?? key, device: key, points: data[at]! };
  });
}

/** The parts of `span` in which a device fits the request. `earlier` begins with the newest. */
function periodsOf(
  request: ReportRequest,
  span: Span,
  earlier: EarlierVehicle[],
  present: Description | undefined,
): Span[] {
  const now = { since: earlier[0]?.until ?? 0, until: Infinity, vehicle: present };
  const periods: Span[] = [];
  for (const { since, until, vehicle } of [now, ...earlier].reverse()) {
    const sinceMs = Math.max(since, span.sinceMs);
    const untilMs = Math.min(until - 1, span.untilMs);
    if (sinceMs > untilMs || !fitsRequest(request, vehicle)) continue;
    const last = periods.at(-1);
    // A new name or plate does not divide a track.
    if (last?.untilMs === sinceMs - 1) last.untilMs = untilMs;
    else periods.push({ sinceMs, untilMs });
  }
  return periods;
}

/** Adds the vehicles that had the group or the driver on their trips, but have others today. */
async function withFormerVehicles(
  request: ReportRequest,
  reading: Reading,
  { zone, keyForm }: TrackView,
): Promise<TrackedVehicle[]> {
  if (request.vehicles.length) return reading.vehicles;
  const byKey = new Map(reading.vehicles.map((vehicle) => [vehicle.key, vehicle]));
  try {
    const report = await readReport({ ...request, name: 'distance', fence: '' }, zone, reading);
    for (const { device, region } of report.vehicles) {
      const key = keyOf({ device, region }, keyForm);
      byKey.set(key, { key, device, region });
    }
  } catch (problem) {
    // A node of release 0.3 lacks the route.
    if (!(problem instanceof Refused && problem.status === 404)) throw problem;
  }
  return [...byKey.values()];
}

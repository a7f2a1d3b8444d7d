// Asks the node for the rows of a report.
//
// request ─► **read** ─► tables ─► page, files

import { Refused, call } from '../api/client';
import type { FleetReport } from '../api/types';
import { type Reading, TooLarge } from './readEach';
import type { ReportRequest } from './request';

/** The node gives up before this time, and a large answer must arrive, too. */
const REPORT_TIMEOUT_MS = 180_000;

export async function readReport(
  request: ReportRequest,
  zone: string,
  { vehicles, signal }: Reading,
): Promise<FleetReport> {
  const { name, from, to, group, driver, fence } = request;
  const query = new URLSearchParams({ from, to, time_zone: zone });
  if (group) query.set('group', group);
  if (driver) query.set('driver', driver);
  if (fence) query.set('fence', fence);
  if (request.vehicles.length) {
    // None of the chosen vehicles exists, and a query without any would mean all vehicles.
    if (!vehicles.length)
      return { vehicles: [], groups: [], drivers: [], vehicle_count: 0, log_since: null };
    query.set('same_vehicle', 'true');
    for (const { region, device } of vehicles) query.append('device', `${region}/${device}`);
  }
  try {
    return await call(`reports/${name}?${query}`, { signal, timeoutMs: REPORT_TIMEOUT_MS });
  } catch (problem) {
    // The dates of a request are valid, so only the length of the period can be wrong.
    throw problem instanceof Refused && problem.field === 'from' ? new TooLarge() : problem;
  }
}

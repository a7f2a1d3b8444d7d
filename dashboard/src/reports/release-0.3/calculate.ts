// Calculates a report in the browser, because a node of release 0.3 has no route for reports.
// Behind a load balancer, such a node may answer this page. Delete this folder and its use in
// `useReport` when a cluster can no longer have such nodes.
//
// history ─► rows ─► **calculate** ─► the answer that a newer node would give

import type { DescribedVehicle, Fence, FleetReport, VehicleReport } from '../../api/types';
import type { Reading } from '../readEach';
import type { ReportRequest } from '../request';
import { readHistories } from './history';
import { rowsOf, sumsBy } from './rows';

interface Known {
  fences: Fence[];
  descriptions: ReadonlyMap<string, DescribedVehicle>;
}

/** Returns a function, because the page may learn its fences and names after the history. */
export async function calculateReport(
  { name, fence }: ReportRequest,
  zone: string,
  reading: Reading,
): Promise<(known: Known) => FleetReport> {
  const { data, completeSinceMs } = await readHistories(name, fence, reading);
  return ({ fences, descriptions }) => {
    const scope = { span: reading.span, zone, fence, fences };
    const vehicles = reading.vehicles.map(({ key, device, region }, at): VehicleReport => ({
      ...descriptions.get(key),
      vehicle_id: key,
      device,
      region,
      ...rowsOf(name, data[at]!, scope),
    }));
    return {
      vehicles,
      groups: sumsBy('group', vehicles).map(([group, sums]) => ({ group, ...sums })),
      drivers: sumsBy('driver', vehicles).map(([driver, sums]) => ({ driver, ...sums })),
      vehicle_count: vehicles.length,
      log_since: completeSinceMs,
    };
  };
}

// Vehicles in reports: their names, plates and groups, and the sums of each group.

import type { DescribedVehicle } from '../api/types';
import { link } from '../link';
import type { Column, Row, Table } from './tables';

type Descriptions = ReadonlyMap<string, DescribedVehicle>;

/** Puts names in the place of the keys. Adds plates and groups if a vehicle of the table has one. */
export function withDescriptions({ columns, rows }: Table, descriptions: Descriptions): Table {
  const of = ({ values }: Row) => descriptions.get(String(values[0]));
  const fields = (['plate', 'group'] as const).filter((field) =>
    rows.some((row) => of(row)?.[field]),
  );
  const added = fields.map((field): Column => ({ title: `about.${field}`, measure: 'text' }));
  const described = (row: Row) => {
    const [key, ...rest] = row.values;
    const values = [of(row)?.name ?? key!, ...fields.map((field) => of(row)?.[field] ?? null)];
    return { ...row, values: [...values, ...rest] };
  };
  return { columns: [columns[0]!, ...added, ...columns.slice(1)], rows: rows.map(described) };
}

/** The sums of the table of distances for each group. `none` names the vehicles without a group. */
export function byGroup({ columns, rows }: Table, descriptions: Descriptions, none: string): Table {
  const groups = new Map<string, { keys: Set<string>; sums: number[] }>();
  for (const { values } of rows) {
    // The second value is the day.
    const [key, amounts] = [String(values[0]), values.slice(2)];
    const name = descriptions.get(key)?.group ?? '';
    const { keys, sums } = groups.get(name) ?? { keys: new Set<string>(), sums: [] };
    const added = amounts.map((amount, at) => Number(amount) + (sums[at] ?? 0));
    groups.set(name, { keys: keys.add(key), sums: added });
  }
  const sorted = [...groups].sort(([a], [b]) => a.localeCompare(b, undefined, { numeric: true }));
  return {
    columns: [
      { title: 'about.group', measure: 'text' },
      { title: 'report.vehicles', measure: 'count' },
      ...columns.slice(2),
    ],
    rows: sorted.map(([name, { keys, sums }]) => ({
      values: [name || none, keys.size, ...sums],
      link: link('fleet', null, name && `group=${encodeURIComponent(name)}`),
    })),
  };
}

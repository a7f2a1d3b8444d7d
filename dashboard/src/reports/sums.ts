// The sums of a report: of all rows, of each vehicle, and of each day.

import type { FleetReport } from '../api/types';
import { addDays, momentOf } from '../i18n/calendar';
import type { ReportName, ReportRequest } from './request';
import type { Column, Row, Table, Value } from './tables';

/** A longer period has one bar for each month. */
const DAY_BARS_MAX = 62;

const hasSum = ({ measure }: Column) => ['count', 'distance', 'duration'].includes(measure);

/** Whether each row is one event, such as a trip. The other reports add up kilometres. */
export const listsEvents = (name: ReportName) => !['distance', 'groups', 'drivers'].includes(name);

/** The sum of each column that has one; null if none of its values is known. */
export function totalsOf({ columns, rows, vehicleCount }: Table): Value[] {
  return columns.map((column, at) => {
    if (column.title === 'report.vehicles') return vehicleCount;
    if (!hasSum(column) || rows.every(({ values }) => values[at] === null)) return null;
    return rows.reduce((sum, { values }) => sum + Number(values[at]), 0);
  });
}

/** One row for each vehicle, with its last name and plate. */
export function byVehicle(name: ReportName, table: Table): Table {
  const byId = new Map<string | undefined, Row[]>();
  for (const row of table.rows) {
    if (!byId.has(row.vehicleId)) byId.set(row.vehicleId, []);
    byId.get(row.vehicleId)!.push(row);
  }
  const nameCount = table.columns[1]?.title === 'about.plate' ? 2 : 1;
  const cells = <T>(names: T[], count: T, sums: T[]) => [
    ...names.slice(0, nameCount),
    ...(listsEvents(name) ? [count] : []),
    ...sums.filter((_, at) => hasSum(table.columns[at]!)),
  ];
  return {
    ...table,
    columns: cells<Column>(
      table.columns,
      { title: `report.${name}`, measure: 'count' },
      table.columns,
    ),
    rows: [...byId.values()].map((rows) => ({
      values: cells(rows.at(-1)!.values, countOf({ ...table, rows }), totalsOf({ ...table, rows })),
      link: rows.at(-1)!.link,
    })),
  };
}

/** The number of events. A carried way is no trip. */
export function countOf({ columns, rows }: Table): number {
  const carried = columns.findIndex(({ title }) => title === 'report.carried');
  return rows.filter(({ values }) => typeof values[carried] !== 'number').length;
}

/** The number of events, or else the metres, of each day or month. */
export function barsOf({ from, to }: ReportRequest, { vehicles }: FleetReport, zone: string) {
  const areMonths = addDays(from, DAY_BARS_MAX) <= to;
  const monthOf = (date: string) => `${date.slice(0, 8)}01`;
  const next = (date: string) =>
    areMonths ? monthOf(addDays(monthOf(date), 31)) : addDays(date, 1);
  const bars: { date: string; untilMs: number; value: number }[] = [];
  for (let date = from; date <= to; date = next(date)) {
    bars.push({ date, untilMs: momentOf(next(date), '00:00', zone), value: 0 });
  }
  const add = (ms: number, amount = 1) => {
    const bar = bars.find(({ untilMs }) => ms < untilMs);
    if (bar) bar.value += amount;
  };
  for (const { trips, stops, visits, speeding, days } of vehicles) {
    trips?.forEach(({ departure, carried }) => add(departure, carried ? 0 : 1));
    stops?.forEach(({ arrival }) => add(arrival));
    visits?.forEach(({ entered }) => add(entered));
    speeding?.forEach(({ since }) => add(since));
    days?.forEach(({ first_departure, distance_m }) => add(first_departure, distance_m));
  }
  return { bars, areMonths };
}

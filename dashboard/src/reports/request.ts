// The choices of a report. They are part of the page's address, so that a report can be kept and
// shared.

import type { Description } from '../api/types';
import { addDays, isDate } from '../i18n/calendar';

export const REPORTS = [
  'trips',
  'stops',
  'distance',
  'visits',
  'speeding',
  'groups',
  'drivers',
] as const;
export type ReportName = (typeof REPORTS)[number];

export interface ReportRequest {
  name: ReportName;
  /** Keys of vehicles; empty for all. */
  vehicles: string[];
  /** Only the vehicles of this group; empty for all. */
  group: string;
  /** Only the times of this driver; empty for all. */
  driver: string;
  /** Id of a fence, or empty. */
  fence: string;
  /** The first and the last day. */
  from: string;
  to: string;
}

export const PERIODS = [
  'today',
  'yesterday',
  'sevenDays',
  'week',
  'lastWeek',
  'month',
  'lastMonth',
] as const;
export type PeriodName = (typeof PERIODS)[number];

/** A week begins on Monday (ISO 8601). */
export function daysOf(period: PeriodName, today: string): { from: string; to: string } {
  const monday = addDays(today, -((new Date(today).getUTCDay() + 6) % 7));
  const firstOf = (date: string) => `${date.slice(0, 8)}01`;
  const endOfLast = addDays(firstOf(today), -1);
  return {
    today: { from: today, to: today },
    yesterday: { from: addDays(today, -1), to: addDays(today, -1) },
    sevenDays: { from: addDays(today, -6), to: today },
    week: { from: monday, to: today },
    lastWeek: { from: addDays(monday, -7), to: addDays(monday, -1) },
    month: { from: firstOf(today), to: today },
    lastMonth: { from: firstOf(endOfLast), to: endOfLast },
  }[period];
}

export function requestOf(query: URLSearchParams, today: string): ReportRequest {
  const usual = daysOf(query.has('from') || query.has('to') ? 'today' : 'sevenDays', today);
  const date = (name: 'from' | 'to') => [query.get(name) ?? ''].find(isDate) ?? usual[name];
  const [from, to] = [date('from'), date('to')].sort() as [string, string];
  return {
    name: REPORTS.find((name) => name === query.get('report')) ?? 'trips',
    vehicles: [...new Set(query.getAll('vehicle'))],
    group: query.get('group') ?? '',
    driver: query.get('driver') ?? '',
    fence: query.get('fence') ?? '',
    from,
    to,
  };
}

/** Whether a description has the group and the driver of a request, as far as it names them. */
export const fitsRequest = ({ group, driver }: ReportRequest, description?: Description) =>
  (!group || description?.group === group) && (!driver || description?.driver === driver);

export function queryOfRequest(request: ReportRequest): string {
  const { name, vehicles, group, driver, fence, from, to } = request;
  const query = new URLSearchParams({ report: name, from, to });
  for (const key of vehicles) query.append('vehicle', key);
  if (group) query.set('group', group);
  if (driver) query.set('driver', driver);
  if (fence) query.set('fence', fence);
  return query.toString();
}

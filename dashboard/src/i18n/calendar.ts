// Days and clock times in the time zone that the user has chosen. A date is a text such as
// `2026-12-25`, as inputs of the type `date` have it.

export const DAY_MS = 86_400_000;
/** The API would take the milliseconds of a much earlier time for seconds. */
export const EARLIEST_DATE = '2000-01-01';

/** Epoch milliseconds, both included. */
export interface Span {
  sinceMs: number;
  untilMs: number;
}

export const systemZone = (): string => Intl.DateTimeFormat().resolvedOptions().timeZone;

const clocks = new Map<string, Intl.DateTimeFormat>();

function clockOf(zone: string): Intl.DateTimeFormat {
  const known = clocks.get(zone);
  if (known) return known;
  const clock = new Intl.DateTimeFormat('en', {
    timeZone: zone,
    hourCycle: 'h23',
    year: 'numeric',
    month: 'numeric',
    day: 'numeric',
    hour: 'numeric',
    minute: 'numeric',
    second: 'numeric',
  });
  clocks.set(zone, clock);
  return clock;
}

/** Whether this browser knows the zone. */
export function isZone(zone: string): boolean {
  try {
    clockOf(zone);
    return true;
  } catch {
    return false;
  }
}

/** How far the clocks of a zone are ahead of UTC at a time. */
export function offsetMs(ms: number, zone: string): number {
  const parts = clockOf(zone).formatToParts(ms);
  const part = (name: string) => Number(parts.find(({ type }) => type === name)?.value);
  const dayMs = Date.UTC(part('year'), part('month') - 1, part('day'));
  const seconds = (part('hour') * 60 + part('minute')) * 60 + part('second');
  return dayMs + (seconds - Math.floor(ms / 1000)) * 1000;
}

/** Such as `2026-12-25T14:00:00`. */
const localText = (ms: number, zone: string): string =>
  new Date(ms + offsetMs(ms, zone)).toISOString().slice(0, 19);

export const dateOf = (ms: number, zone: string): string => localText(ms, zone).slice(0, 10);

/** Such as `14:00`. */
export const clockTimeOf = (ms: number, zone: string): string => localText(ms, zone).slice(11, 16);

/** The local time with its offset (RFC 3339). */
export function timestampOf(ms: number, zone: string): string {
  const offset = offsetMs(ms, zone);
  const hours = new Date(Math.abs(offset)).toISOString().slice(11, 16);
  return `${localText(ms, zone)}${offset < 0 ? '-' : '+'}${hours}`;
}

/**
 * The moment at which the clocks of a zone show a time. Of a time that occurs twice, the first one;
 * a time that summer time leaves out counts as if the clocks had not been changed yet.
 */
export function momentOf(date: string, clockTime: string, zone: string): number {
  const shownMs = Date.parse(`${date}T${clockTime}Z`);
  const [before, after] = [-DAY_MS, DAY_MS].map((step) => shownMs - offsetMs(shownMs + step, zone));
  return [before!, after!].find((ms) => ms + offsetMs(ms, zone) === shownMs) ?? before!;
}

export const addDays = (date: string, count: number): string =>
  new Date(Date.parse(date) + count * DAY_MS).toISOString().slice(0, 10);

/** Whether a text from an input or an address is a date that the API can be asked for. */
export const isDate = (text: string): boolean =>
  /^2\d{3}-\d\d-\d\d$/.test(text) && !Number.isNaN(Date.parse(text)) && addDays(text, 0) === text;

/** From the beginning of one day to the end of another. A day may have 23 or 25 hours. */
export const spanOf = (first: string, last: string, zone: string): Span => ({
  sinceMs: momentOf(first, '00:00', zone),
  untilMs: momentOf(addDays(last, 1), '00:00', zone) - 1,
});

// The marks on the axes of a chart, at round values and times.

const STEPS_MINUTES = [1, 2, 5, 10, 15];
const TIME_MARKS_MAX = 4;

/** Three or more whole numbers from 0, of which the last is at least `highest`. */
export function valueMarks(highest: number): number[] {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, highest / 4)));
  const step = [1, 2, 5, 10].find((factor) => factor * power * 4 >= highest)! * power;
  return Array.from({ length: Math.max(2, Math.ceil(highest / step)) + 1 }, (_, at) => at * step);
}

/** The round times in a period of up to an hour, epoch milliseconds. */
export function timeMarks(from: number, to: number): number[] {
  const fits = (minutes: number) => minutes * 60_000 * TIME_MARKS_MAX >= to - from;
  const step = (STEPS_MINUTES.find(fits) ?? 30) * 60_000;
  const first = Math.ceil(from / step);
  return Array.from({ length: Math.floor(to / step) - first + 1 }, (_, at) => (first + at) * step);
}

// A line chart of one figure over time, with its present and its highest value in words.

import { useId } from 'react';

import { useWords } from '../settings';
import { timeMarks, valueMarks } from './axes';

/** The shortest period on the axis, so that it has two times soon after a start. */
const SPAN_MS_MIN = 120_000;

interface Props {
  title: string;
  unit: string;
  /** Oldest first; at least one. */
  points: { at: number; value: number }[];
}

export function Chart({ title, unit, points }: Props) {
  const { t, format } = useWords();
  const id = useId();
  const [first, last] = [points[0]!, points.at(-1)!];
  const from = Math.min(first.at, last.at - SPAN_MS_MIN);
  const highest = Math.max(...points.map(({ value }) => value));
  const values = valueMarks(highest);
  // In percent: the lines stretch with the card, and the labels keep their size.
  const x = (at: number) => ((100 * (at - from)) / (last.at - from)).toFixed(2);
  const y = (value: number) => (100 - (100 * value) / values.at(-1)!).toFixed(2);
  const line = `M${points.map(({ at, value }) => `${x(at)} ${y(value)}`).join('L')}`;
  return (
    <figure className="chart" aria-labelledby={id}>
      <figcaption id={id}>
        {title}{' '}
        <b>
          {format.number(last.value)} {unit}{' '}
          <span className="quiet">{t('chart.highest', { value: format.number(highest) })}</span>
        </b>
      </figcaption>
      <svg aria-hidden="true">
        {values.map((value) => (
          <g key={value}>
            <line x2="100%" y1={`${y(value)}%`} y2={`${y(value)}%`} />
            <text x={-6} y={`${y(value)}%`} dy={4} textAnchor="end">
              {format.number(value)}
            </text>
          </g>
        ))}
        {timeMarks(from, last.at).map((at) => (
          <g key={at}>
            <line x1={`${x(at)}%`} x2={`${x(at)}%`} y1="100%" y2="105%" />
            <text x={`${x(at)}%`} y="100%" dy={18} textAnchor="middle">
              {format.clock(at)}
            </text>
          </g>
        ))}
        <svg viewBox="0 0 100 100" preserveAspectRatio="none">
          <path className="area" d={`${line}V100H${x(first.at)}Z`} />
          <path className="line" d={line} vectorEffect="non-scaling-stroke" />
        </svg>
      </svg>
    </figure>
  );
}

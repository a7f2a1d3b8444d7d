// The picture behind the slider of the timeline: hours, speed, trips and stops.

import { memo } from 'react';

import type { Fix, Trip } from '../api/types';
import type { Span } from '../i18n/calendar';
import { useWords } from '../settings';
import { useNow } from '../ui/clock';
import { shareOf, speedsOf, ticksOf } from './chart';
import { spanOfTrip, within } from './replay';

/** A column is some pixels wide, so that a short trip can be seen. */
const COLUMNS = 240;

interface Props extends Span {
  trips: Trip[] | undefined;
  points: Fix[] | undefined;
}

/** A replay moves the slider ten times a second, and this picture stays. */
export const DayChart = memo(function DayChart({ trips = [], points = [], ...range }: Props) {
  const { t, format, zone } = useWords();
  const now = useNow();
  const driven = trips.filter((trip) => !trip.carried).map((trip) => spanOfTrip(trip, now));
  const speeds = speedsOf(points, driven, range, COLUMNS);
  const topMps = Math.max(...speeds);
  // The upper part stays free for the words.
  const steps = speeds.map((mps) => `V${(1 - (0.7 * mps) / (topMps || 1)).toFixed(3)}h1`).join('');
  const bar = (kind: string, whole: Span) =>
    within([whole], range).map(({ sinceMs, untilMs }) => (
      <i
        key={`${kind} ${sinceMs}`}
        className={kind}
        style={{ left: shareOf(sinceMs, range), right: `calc(100% - ${shareOf(untilMs, range)})` }}
      />
    ));
  return (
    <>
      <div className="hours" aria-hidden="true">
        {ticksOf(range, zone).map((ms) => (
          <span key={ms} style={{ left: shareOf(ms, range) }}>
            {format.clock(ms)}
          </span>
        ))}
      </div>
      <svg viewBox={`0 0 ${COLUMNS} 1`} preserveAspectRatio="none" aria-hidden="true">
        <path d={`M0 1${steps}V1z`} />
      </svg>
      {topMps > 0 && (
        <small className="top-speed">
          {t('earlier.topSpeed', { speed: format.speed(topMps) })}
        </small>
      )}
      <div className="periods">
        {trips.flatMap(({ end, stop_s }) =>
          end && stop_s ? bar('stopped', { sinceMs: end.ts, untilMs: end.ts + stop_s * 1000 }) : [],
        )}
        {trips.flatMap((trip) => bar(trip.carried ? 'carried' : 'driven', spanOfTrip(trip, now)))}
      </div>
    </>
  );
});

// The timeline below the map: a slider over the chart of a day or a trip, and the replay.

import { useEffect, useRef, useState } from 'react';
import { createPortal } from 'react-dom';

import type { Alert, Fix, Trip } from '../api/types';
import type { Span } from '../i18n/calendar';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useNow } from '../ui/clock';
import { DayAlerts } from './DayAlerts';
import { DayChart } from './DayChart';
import { type Replay, nextMoment, play, spanOfTrip, within } from './replay';
import './timeline.css';

/** Times as fast as it happened. */
const PACES = [10, 60, 300] as const;
const MINUTE_MS = 60_000;
/** A shorter range is moved through by seconds. */
const SHORT_MS = 7_200_000;

interface Props {
  range: Span;
  trips: Trip[] | undefined;
  points: Fix[] | undefined;
  alerts: Alert[];
  atMs: number;
  onMove: (atMs: number) => void;
}

export function Timeline({ range, trips, points, alerts, atMs, onMove }: Props) {
  const { t, format } = useWords();
  const [pace, setPace] = useState<number>(PACES[1]);
  const now = useNow();
  const driven = within(trips?.map((one) => spanOfTrip(one, now)) ?? [], range);
  const { isPlaying, toggle } = useReplay({ driven, atMs, onMove, pace });
  const { sinceMs, untilMs } = range;
  const lengthMs = Math.max(1, untilMs - sinceMs);
  const stepMs = lengthMs < SHORT_MS ? 1000 : MINUTE_MS;
  return createPortal(
    <section className="timeline" aria-label={t('earlier.timeline')}>
      <div className="tools">
        <button type="button" className="primary" disabled={!driven.length} onClick={toggle}>
          <Icon name={isPlaying ? 'pause' : 'play'} size={18} />
          {t(isPlaying ? 'earlier.pause' : 'earlier.play')}
        </button>
        <select
          aria-label={t('earlier.pace')}
          value={pace}
          onChange={({ target }) => setPace(Number(target.value))}
        >
          {PACES.map((times) => (
            <option key={times} value={times}>
              {t('earlier.times', { times })}
            </option>
          ))}
        </select>
        <b className="moment">{format.clock(atMs)}</b>
        <Legend hasCarried={trips?.some((trip) => trip.carried) ?? false} />
      </div>
      <DayAlerts alerts={alerts} range={range} onMove={onMove} />
      <div className="plot">
        <DayChart {...range} trips={trips} points={points} />
        <input
          type="range"
          aria-label={t('earlier.slider')}
          aria-valuetext={format.clock(atMs)}
          max={Math.ceil(lengthMs / stepMs)}
          value={Math.round((atMs - sinceMs) / stepMs)}
          onChange={({ target }) =>
            onMove(Math.min(untilMs, sinceMs + target.valueAsNumber * stepMs))
          }
        />
      </div>
    </section>,
    document.querySelector('main')!,
  );
}

function Legend({ hasCarried }: { hasCarried: boolean }) {
  const { t } = useWords();
  const kinds = ['driven', 'stopped', 'carried', 'alerted'] as const;
  return (
    <small className="timeline-key" aria-hidden="true">
      {kinds
        .filter((kind) => hasCarried || kind !== 'carried')
        .map((kind) => (
          <span key={kind}>
            <i className={kind} /> {t(`earlier.${kind}`)}
          </span>
        ))}
    </small>
  );
}

function useReplay(present: Replay) {
  const [isPlaying, setPlaying] = useState(false);
  const latest = useRef(present);
  useEffect(() => {
    latest.current = present;
  });
  useEffect(() => {
    if (!isPlaying) return;
    return play(
      () => latest.current,
      () => setPlaying(false),
    );
  }, [isPlaying]);
  const toggle = () => {
    const { atMs, driven, onMove } = present;
    if (!isPlaying && nextMoment(atMs, 0, driven) === null) onMove(driven[0]!.sinceMs);
    setPlaying(!isPlaying);
  };
  return { isPlaying, toggle };
}

// A slider over a day or a trip, with the times of driving marked, and the replay.

import { useEffect, useRef, useState } from 'react';

import type { Span } from '../i18n/calendar';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { nextMoment, play } from './replay';

/** Times as fast as it happened. */
const PACES = [10, 60, 300] as const;
const MINUTE_MS = 60_000;
/** A shorter range is moved through by seconds. */
const SHORT_MS = 7_200_000;

interface Props {
  range: Span;
  /** The parts of `range` in which the vehicle drove. */
  driven: Span[];
  atMs: number;
  onMove: (atMs: number) => void;
}

export function Timeline({ range, driven, atMs, onMove }: Props) {
  const { t, format } = useWords();
  const [pace, setPace] = useState<number>(PACES[1]);
  const { isPlaying, toggle } = useReplay({ driven, atMs, onMove, pace });
  const { sinceMs, untilMs } = range;
  const lengthMs = Math.max(1, untilMs - sinceMs);
  const stepMs = lengthMs < SHORT_MS ? 1000 : MINUTE_MS;
  const share = (ms: number) => `${(ms / lengthMs) * 100}%`;
  return (
    <div className="timeline">
      <div className="driven" aria-hidden="true">
        {driven.map((span) => (
          <i
            key={span.sinceMs}
            style={{
              left: share(span.sinceMs - sinceMs),
              width: share(span.untilMs - span.sinceMs),
            }}
          />
        ))}
      </div>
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
      <div className="ends quiet" aria-hidden="true">
        <span>{format.clock(sinceMs)}</span>
        <span>{format.clock(untilMs)}</span>
      </div>
      <div className="tools">
        <button type="button" disabled={!driven.length} onClick={toggle}>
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
      </div>
    </div>
  );
}

function useReplay(present: Omit<Props, 'range'> & { pace: number }) {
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

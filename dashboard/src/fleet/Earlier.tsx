// Where a vehicle was at an earlier time: the choice of the time, and the answer.

import { useCallback, useEffect, useRef, useState } from 'react';

import { useShared } from '../context';
import { useWords } from '../settings';
import { useNow } from '../ui/clock';
import { ErrorText } from '../ui/messages';
import { type Named, localText, readPlace, usePast } from './past';
import { placeInWords } from './words';

const NEAR_ZOOM = 12;
const DAY_MS = 86_400_000;
/** The API would take the milliseconds of a much earlier time for seconds. */
const EARLIEST = '2000-01-01T00:00';

interface Props {
  vehicle: Named;
  /** Null for the present. */
  atMs: number | null;
  onChoose: (atMs: number | null) => void;
}

export function Earlier({ vehicle, atMs, onChoose }: Props) {
  const { t } = useWords();
  const now = useNow();
  const [text, setText] = useState(() => localText(now - DAY_MS));
  const summary = useRef<HTMLElement>(null);
  const leave = () => {
    onChoose(null);
    // The button goes away. In the input, the focus would open the picker of a phone.
    summary.current?.focus();
  };
  return (
    <details
      onToggle={(event) => {
        if (!event.currentTarget.open && atMs !== null) onChoose(null);
      }}
    >
      <summary ref={summary}>{t('earlier.title')}</summary>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          onChoose(new Date(text).getTime());
        }}
      >
        <input
          type="datetime-local"
          aria-label={t('earlier.time')}
          required
          min={EARLIEST}
          max={localText(now)}
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
        <div className="tools">
          <button type="submit">{t('earlier.show')}</button>
          {atMs !== null && (
            <button type="button" onClick={leave}>
              {t('earlier.now')}
            </button>
          )}
        </div>
        <div role="status">{atMs !== null && <Place vehicle={vehicle} atMs={atMs} />}</div>
      </form>
    </details>
  );
}

/** The place in words, and as a ring on the map. */
function Place({ vehicle: { device, region }, atMs }: { vehicle: Named; atMs: number }) {
  const { session, map } = useShared();
  const { t, format } = useWords();
  const read = useCallback(
    (signal: AbortSignal) => readPlace({ device, region }, atMs, signal),
    [device, region, atMs],
  );
  const { answer, error } = usePast(session, read);
  const [lon, lat] = [answer?.lon, answer?.lat];
  useEffect(() => {
    if (lon === undefined || lat === undefined) return;
    map?.showPlace([lon, lat], NEAR_ZOOM);
    return () => map?.showPlace(null);
  }, [map, lon, lat]);
  if (answer !== undefined) return <p>{placeInWords(answer, atMs, t, format)}</p>;
  return error ? <ErrorText text={error} /> : <p className="quiet">{t('loading')}</p>;
}

// On a phone, the upper edge of the panel. A finger pulls it up or down, and a tap does the same.

import { type PointerEvent, useLayoutEffect, useRef, useState } from 'react';

import { useWords } from '../settings';
import { Connection } from './Connection';

/** The heights at which the panel rests, as shares of the space for map and panel. */
const [LOW, HALF, FULL] = [0.1, 0.5, 0.88];
/** A shorter movement is a tap. */
const DRAG_MIN_PX = 8;

export function PanelGrip() {
  const { t } = useWords();
  const [resting, setResting] = useState(HALF);
  const [pulled, setPulled] = useState<number | null>(null);
  const press = useRef({ y: 0, isDrag: false });
  const share = pulled ?? resting;
  useLayoutEffect(() => {
    document.documentElement.style.setProperty('--panel-height', `${share * 100}%`);
  }, [share]);
  const move = ({ currentTarget, pointerId, clientY }: PointerEvent) => {
    if (!currentTarget.hasPointerCapture(pointerId)) return;
    const upPx = press.current.y - clientY;
    press.current.isDrag ||= Math.abs(upPx) >= DRAG_MIN_PX;
    if (!press.current.isDrag) return;
    setPulled(Math.max(LOW, resting + upPx / currentTarget.closest('main')!.clientHeight));
  };
  const release = () => {
    // The panel goes on in the direction of the pull.
    if (share > resting) setResting(share > HALF ? FULL : HALF);
    if (share < resting) setResting(share < HALF ? LOW : HALF);
    setPulled(null);
  };
  return (
    <div className="grip">
      <b>Meridian</b>
      <button
        type="button"
        aria-label={t('panel.enlarge')}
        aria-expanded={resting === FULL}
        onPointerDown={({ currentTarget, pointerId, clientY }) => {
          currentTarget.setPointerCapture(pointerId);
          press.current = { y: clientY, isDrag: false };
        }}
        onPointerMove={move}
        onLostPointerCapture={release}
        onClick={({ detail }) => {
          const isKey = detail === 0;
          if (isKey || !press.current.isDrag) setResting(resting === HALF ? FULL : HALF);
        }}
      />
      <Connection />
    </div>
  );
}

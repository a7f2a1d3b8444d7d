// The list of alerts. It marks the new ones, and stands still while the user aims at a row.

import { type RefObject, useEffect, useRef, useState } from 'react';

import type { Alert } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { VirtualList } from '../ui/VirtualList';
import { useValue } from '../ui/observable';
import { AcknowledgeAll } from './AcknowledgeAll';
import { markSeen } from './seen';
import { isCritical, isOpen, severityOf } from './severity';
import { type Held, arrivalOf, hold, withoutWaiting } from './unseen';
import { kindOf, sentence } from './words';

const ROW_PX = 72;

const ICONS = {
  fences: 'fences',
  driving: 'fleet',
  device: 'warning',
  encounters: 'place',
} as const;

interface Props {
  /** The alerts that pass the filter, newest first. */
  alerts: Alert[];
  /** Open critical alerts. They come first, and never wait. */
  pinned: Alert[];
  isLoading: boolean;
  /** Alerts that arrived after this time are new. */
  seenMs: number;
  chosen: string | null;
  onChoose: (alert: Alert) => void;
}

export function AlertList({ alerts, pinned, isLoading, seenMs, chosen, onChoose }: Props) {
  const { session } = useShared();
  const { t } = useWords();
  const acknowledged = useValue(session.acknowledged);
  const mayAcknowledge = useMay('dispatcher');
  const box = useRef<HTMLDivElement>(null);
  const { shown, isWaiting, release } = useWaiting(alerts, box);
  const waiting = alerts.length - shown.length;
  const newestMs = [...pinned, ...shown].reduce(
    (newest, alert) => Math.max(newest, arrivalOf(alert)),
    0,
  );
  useSeen(newestMs);
  const lastNew = shown.findLastIndex((alert) => arrivalOf(alert) > seenMs);
  const firstSeen = lastNew < 0 ? undefined : shown[lastNew + 1];
  return (
    <div className="alert-list" data-waiting={isWaiting} ref={box}>
      <div className="above">
        <p className="quiet" role="status">
          {isLoading ? t('loading') : t('alerts.count', { count: pinned.length + shown.length })}
        </p>
        {waiting > 0 && (
          <button type="button" className="chip primary" onClick={release}>
            {t('alerts.waiting', { count: waiting })}
          </button>
        )}
        {mayAcknowledge && (
          <AcknowledgeAll alerts={shown.filter((alert) => isOpen(alert, acknowledged))} />
        )}
      </div>
      <VirtualList
        label={t('page.alerts')}
        items={[...pinned, ...shown]}
        rowPx={ROW_PX}
        keyOf={(alert) => alert.event_id}
        chosen={chosen}
        onChoose={onChoose}
      >
        {(alert) => (
          <>
            {alert === firstSeen && <span className="divider">{t('alerts.seen')}</span>}
            <Row
              alert={alert}
              isNew={arrivalOf(alert) > seenMs}
              isDone={alert.event_id in acknowledged}
            />
          </>
        )}
      </VirtualList>
    </div>
  );
}

/** A page that is not on the screen shows nothing to its user. */
function useSeen(newestMs: number) {
  useEffect(() => {
    const mark = () => !document.hidden && markSeen(newestMs);
    mark();
    document.addEventListener('visibilitychange', mark);
    return () => document.removeEventListener('visibilitychange', mark);
  }, [newestMs]);
}

/** Whether the pointer or the keyboard is in the list, or the list is scrolled. */
function useIsAiming(box: RefObject<HTMLElement | null>): boolean {
  const [isAiming, setAiming] = useState(false);
  useEffect(() => {
    const element = box.current!;
    let hasPointer = false;
    const check = () => {
      const isScrolled = element.querySelector('.rows')!.scrollTop > 0;
      setAiming(hasPointer || isScrolled || element.querySelector(':focus-visible') !== null);
    };
    const onPointer = ({ type, target, pointerType }: PointerEvent) => {
      const isHovering = type === 'pointermove' && pointerType !== 'touch';
      hasPointer = isHovering && element.contains(target as Node);
      check();
    };
    // On the whole page, because an element that is removed does not tell that it was left.
    const page = document.documentElement;
    const stop = new AbortController();
    const { signal } = stop;
    page.addEventListener('pointermove', onPointer, { signal });
    page.addEventListener('pointerleave', onPointer, { signal });
    page.addEventListener('focusin', check, { signal });
    element.addEventListener('scroll', check, { signal, capture: true });
    return () => stop.abort();
  }, [box]);
  return isAiming;
}

/** Holds new alerts back while the user aims at a row. */
function useWaiting(alerts: Alert[], box: RefObject<HTMLElement | null>) {
  const [held, setHeld] = useState<Held | null>(null);
  const isWaiting = useIsAiming(box) && alerts.length > 0;
  if (isWaiting !== (held !== null)) setHeld(isWaiting ? hold(alerts) : null);
  const release = () => {
    setHeld(hold(alerts));
    const list = box.current!.querySelector<HTMLElement>('.rows')!;
    list.scrollTo({ top: 0 });
    // The button goes away.
    list.focus();
  };
  return { shown: withoutWaiting(alerts, held), isWaiting, release };
}

function Row({ alert, isNew, isDone }: { alert: Alert; isNew: boolean; isDone: boolean }) {
  const { t, format } = useWords();
  return (
    <>
      <span className={isDone ? 'kind' : `kind ${severityOf(alert)}`}>
        <Icon name={ICONS[kindOf(alert.type)]} />
      </span>
      <span className="row-text">
        <span className="two-lines">{sentence(alert, t, format)}</span>
        <span className="quiet">
          {isCritical(alert) && <b className="level">{t('level.critical')} · </b>}
          <time>{format.time(alert.ts)}</time>
          {isDone && ` · ${t('alerts.acknowledged')}`}
          {isNew && !isDone && <b className="new"> · {t('alerts.new')}</b>}
        </span>
      </span>
    </>
  );
}

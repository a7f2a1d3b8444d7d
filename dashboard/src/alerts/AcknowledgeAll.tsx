// Acknowledges the alerts of the list, after a question.

import { useEffect, useRef, useState } from 'react';

import type { Alert } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { ErrorText, messageOf } from '../ui/messages';

/** The cluster keeps no more acknowledgements. Further ones would open the first alerts again. */
const ACKNOWLEDGED_MAX = 4000;

/** `alerts` are the open ones, newest first. */
export function AcknowledgeAll({ alerts }: { alerts: Alert[] }) {
  const { t } = useWords();
  // The alerts at the time of the click. The user has not seen later ones.
  const [asked, setAsked] = useState<Alert[] | null>(null);
  return (
    <>
      <button
        type="button"
        className="chip"
        aria-disabled={!alerts.length}
        onClick={() => alerts.length && setAsked(alerts)}
      >
        {t('alerts.acknowledgeAll')}
      </button>
      {asked && <Question asked={asked} onClose={() => setAsked(null)} />}
    </>
  );
}

function Question({ asked, onClose }: { asked: Alert[]; onClose: () => void }) {
  const { session } = useShared();
  const { t } = useWords();
  const [done, setDone] = useState<number | null>(null);
  const [error, setError] = useState('');
  const stop = useRef<AbortController>(null);
  useEffect(() => () => stop.current?.abort(), []);
  const alerts = asked.slice(0, ACKNOWLEDGED_MAX);
  const count = alerts.length;
  const carryOut = async () => {
    stop.current = new AbortController();
    setDone(0);
    setError('');
    try {
      await session.acknowledgeAll(alerts, stop.current.signal, setDone);
      onClose();
    } catch (problem) {
      setError(t('alerts.acknowledgeAll.failed', { reason: messageOf(problem) }));
      setDone(null);
    }
  };
  return (
    <Dialog title={t('alerts.acknowledgeAll.ask', { count })} onClose={onClose}>
      <p>{t('alerts.acknowledgeAll.effect')}</p>
      {session.critical.get().length > 0 && <p>{t('alerts.acknowledgeAll.critical')}</p>}
      {asked.length > count && <p>{t('alerts.acknowledgeAll.limit', { count })}</p>}
      {done !== null && <progress aria-label={t('alerts.acknowledged')} max={count} value={done} />}
      <ErrorText text={error} />
      <footer>
        <button type="button" onClick={onClose}>
          {t('cancel')}
        </button>
        <button
          type="button"
          className="primary"
          disabled={done !== null}
          onClick={() => void carryOut()}
        >
          {t('alerts.acknowledge')}
        </button>
      </footer>
    </Dialog>
  );
}

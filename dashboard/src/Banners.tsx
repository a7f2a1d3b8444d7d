// Messages on every page: a silent node, a refused request, a new version, new alerts.

import { useEffect, useState } from 'react';

import type { Reach } from './api/failover';
import { missingShards } from './api/missingShards';
import type { Alert } from './api/types';
import { arrivalOf } from './alerts/unseen';
import { isAnnounced, sentence } from './alerts/words';
import { useShared } from './context';
import { link, useRoute } from './route';
import { useWords } from './settings';
import { useValue } from './ui/observable';
import { activate, newVersion } from './worker';

const SHOWN_MS = 7000;

export function Banners({ reach }: { reach: Reach }) {
  const { session } = useShared();
  const { t } = useWords();
  const problem = useValue(session.problem);
  const missing = useValue(missingShards);
  const isNew = useValue(newVersion);
  return (
    <div className="banners">
      {reach !== 'answers' && (
        <p className="banner bad" role="alert">
          {t(`reach.${reach}`)}
        </p>
      )}
      {missing && (
        <p className="banner bad" role="alert">
          {t('missingShards', { names: missing })}
        </p>
      )}
      {problem && problem.status !== 401 && (
        <p className="banner bad" role="alert">
          {problem.message}
        </p>
      )}
      <div role="status">
        {isNew && (
          <p className="banner">
            {t('newVersion')}{' '}
            <button type="button" onClick={activate}>
              {t('reload')}
            </button>
          </p>
        )}
      </div>
      <NewestAlert />
    </div>
  );
}

/** The newest announced alert, for some seconds. Screen readers say it, too. */
function NewestAlert() {
  const { session } = useShared();
  const { t, format } = useWords();
  const { page } = useRoute();
  const alerts = useValue(session.alerts);
  const [opened] = useState(() => Date.now());
  const [hidden, setHidden] = useState('');
  const newest: Alert | undefined = alerts.find(isAnnounced);
  const isShown =
    newest && newest.event_id !== hidden && arrivalOf(newest) > opened && page !== 'alerts';
  const id = isShown ? newest.event_id : '';
  useEffect(() => {
    if (!id) return;
    const timer = setTimeout(() => setHidden(id), SHOWN_MS);
    return () => clearTimeout(timer);
  }, [id]);
  return (
    <div role="status">
      {isShown && (
        <a className="banner" href={link('alerts', newest.event_id)}>
          {sentence(newest, t, format)}
        </a>
      )}
    </div>
  );
}

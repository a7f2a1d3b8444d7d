// The open critical alerts of one vehicle, at the top of its details.

import { useState } from 'react';

import { sentence } from '../alerts/words';
import type { Alert } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { link } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { ErrorText, messageOf } from '../ui/messages';

/** The oldest comes first, so that a new alert does not slip under the pointer. */
export function OpenAlerts({ alerts }: { alerts: Alert[] }) {
  return alerts.toReversed().map((alert) => <OpenAlert key={alert.event_id} alert={alert} />);
}

function OpenAlert({ alert }: { alert: Alert }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const mayAcknowledge = useMay('dispatcher');
  const [error, setError] = useState<string>();
  const acknowledge = () =>
    session.acknowledge(alert, true).catch((problem: unknown) => setError(messageOf(problem)));
  return (
    <div className="open-alert">
      <Icon name="warning" />
      <a href={link('alerts', alert.event_id)}>{sentence(alert, t, format)}</a>
      <div className="tools">
        <time>{format.time(alert.ts)}</time>
        {mayAcknowledge && (
          <button type="button" className="primary dangerous" onClick={() => void acknowledge()}>
            {t('alerts.acknowledge')}
          </button>
        )}
      </div>
      <ErrorText text={error} />
    </div>
  );
}

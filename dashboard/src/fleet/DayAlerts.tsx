// The alerts of a past day on its timeline. Each one leads to its moment.

import { severityOf } from '../alerts/severity';
import { sentence } from '../alerts/words';
import type { Alert } from '../api/types';
import type { Span } from '../i18n/calendar';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { shareOf } from './chart';

interface Props {
  alerts: Alert[];
  range: Span;
  onMove: (atMs: number) => void;
}

export function DayAlerts({ alerts, range, onMove }: Props) {
  const { t, format } = useWords();
  const shown = alerts.filter(({ ts }) => range.sinceMs <= ts && ts <= range.untilMs);
  return (
    <div className="day-alerts">
      {shown.map((alert) => {
        const label = `${format.clock(alert.ts)} ${sentence(alert, t, format)}`;
        const severity = severityOf(alert);
        return (
          <button
            key={alert.event_id}
            type="button"
            className={severity}
            style={{ left: shareOf(alert.ts, range) }}
            title={label}
            aria-label={label}
            onClick={() => onMove(alert.ts)}
          >
            {severity === 'critical' ? (
              <Icon name="warning" size={18} />
            ) : (
              <i className="alerted" />
            )}
          </button>
        );
      })}
    </div>
  );
}

// The state of the connection as a dot, and the clock of the chosen time zone.

import { useShared } from '../context';
import { useWords } from '../settings';
import { useNow } from './clock';
import { useValue } from './observable';

export function Connection() {
  const { t, format, zone } = useWords();
  const state = useValue(useShared().session.link);
  const now = useNow();
  return (
    <span className="connection">
      <i
        className={`state ${state}`}
        role="img"
        aria-label={t(`link.${state}`)}
        title={`${t(`link.${state}`)}. ${t(`link.${state}.why`)}`}
      />
      <b>{format.clock(now)}</b>
      <span title={t('zone.note', { zone })}>{zone.split('/').at(-1)?.replaceAll('_', ' ')}</span>
    </span>
  );
}

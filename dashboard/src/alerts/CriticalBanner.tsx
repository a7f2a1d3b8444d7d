// The newest open critical alert, on every page until a dispatcher acknowledges it.

import { useShared } from '../context';
import { link } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useValue } from '../ui/observable';
import { sentence } from './words';

/** It has no button to acknowledge: the next alert may take its place just before the click. */
export function CriticalBanner() {
  const { t, format } = useWords();
  const [newest, ...others] = useValue(useShared().session.critical);
  if (!newest) return null;
  const { plate, driver } = newest.vehicle ?? {};
  const more = others.length > 0 && t('alerts.moreCritical', { count: others.length });
  return (
    <div className="critical-strip" role="alert">
      <a className="banner critical" href={link('alerts', newest.event_id)}>
        <Icon name="warning" />

        <b>{sentence(newest, t, format)}</b>
        <small>{[format.time(newest.ts), plate, driver, more].filter(Boolean).join(' · ')}</small>
        <Icon name="next" size={16} />
      </a>
    </div>
  );
}

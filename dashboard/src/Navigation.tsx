// Links to the pages, the state of the connection, and the settings.

import { useMemo, useState } from 'react';

import { seenUntilMs } from './alerts/seen';
import { arrivalOf } from './alerts/unseen';
import { useMay, useMayOperate, user } from './api/user';
import { useShared } from './context';
import { PAGES, type PageName, link } from './route';
import { SettingsDialog } from './SettingsDialog';
import { useWords } from './settings';
import { Connection } from './ui/Connection';
import { Icon } from './ui/Icon';
import { useValue } from './ui/observable';

export function Navigation({ page }: { page: PageName }) {
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  const name = useValue(user)?.user;
  const allowed: Partial<Record<PageName, boolean>> = {
    mqtt: useMay('operator'),
    operations: useMayOperate(),
    access: useMay('admin'),
  };
  const pages = PAGES.filter((one) => allowed[one] ?? true);
  return (
    <nav aria-label={t('navigation')}>
      <a className="brand" href={link('fleet')}>
        <img src="/icon.svg" alt="" width="32" height="32" />
        Meridian
      </a>
      {pages.map((one) => (
        <a key={one} href={link(one)} aria-current={one === page ? 'page' : undefined}>
          <Icon name={one} size={24} />
          <span>{t(`page.${one}`)}</span>
          {one === 'alerts' && <AlertBadge page={page} />}
        </a>
      ))}
      <Connection />
      {name && (
        <span className="user" title={t('signIn.as', { user: name })}>
          {name}
        </span>
      )}
      <button type="button" className="plain" onClick={() => setOpen(true)}>
        <Icon name="settings" size={24} />
        <span>{t('settings')}</span>
      </button>
      {isOpen && <SettingsDialog onClose={() => setOpen(false)} />}
    </nav>
  );
}

/** The number of open critical alerts, or else that of the new ones. */
function AlertBadge({ page }: { page: PageName }) {
  const { t } = useWords();
  const critical = useValue(useShared().session.critical).length;
  const unseen = useUnseen(page);
  const count = critical || unseen;
  if (!count) return null;
  return (
    <b className={critical ? 'badge critical' : 'badge'}>
      {critical > 0 && <Icon name="warning" size={12} />}
      {count > 99 ? '99+' : count}
      <span className="hidden"> {t(critical ? 'level.critical' : 'alerts.unseen')}</span>
    </b>
  );
}

/** Number of alerts that have come since the page of alerts was open. */
function useUnseen(page: PageName): number {
  const { session } = useShared();
  const alerts = useValue(session.alerts);
  const seenUntil = useValue(seenUntilMs);
  const count = useMemo(
    () => alerts.filter((alert) => arrivalOf(alert) > seenUntil).length,
    [alerts, seenUntil],
  );
  return page === 'alerts' ? 0 : count;
}

// Links to the pages, the state of the connection, and the settings.

import { useMemo, useState } from 'react';

import { seenUntilMs } from './alerts/seen';
import { arrivalOf } from './alerts/unseen';
import { useMay, useMayOperate, user } from './api/user';
import { useShared } from './context';
import { PAGES, type PageName, link } from './route';
import { SettingsDialog } from './SettingsDialog';
import { useWords } from './settings';
import { Icon } from './ui/Icon';
import { useValue } from './ui/observable';

export function Navigation({ page }: { page: PageName }) {
  const { session } = useShared();
  const { t, zone } = useWords();
  const [isOpen, setOpen] = useState(false);
  const unseen = useUnseen(page);
  const state = useValue(session.link);
  const name = useValue(user)?.user;
  const mayOperate = useMayOperate();
  const isAdmin = useMay('admin');
  const pages = PAGES.filter((one) =>
    one === 'access' ? isAdmin : one !== 'operations' || mayOperate,
  );
  return (
    <nav aria-label={t('navigation')}>
      <a className="brand" href={link('fleet')} aria-label="Meridian">
        <img src="/icon.svg" alt="" width="32" height="32" />
      </a>
      {pages.map((one) => (
        <a key={one} href={link(one)} aria-current={one === page ? 'page' : undefined}>
          <Icon name={one} size={24} />
          <span>{t(`page.${one}`)}</span>
          {one === 'alerts' && unseen > 0 && (
            <b className="badge">
              {unseen > 99 ? '99+' : unseen}
              <span className="hidden"> {t('alerts.unseen')}</span>
            </b>
          )}
        </a>
      ))}
      <span className={`state ${state}`} title={t(`link.${state}.why`)}>
        {t(`link.${state}`)}
      </span>
      <span className="user" title={t('zone.note', { zone })}>
        {zone.split('/').at(-1)?.replaceAll('_', ' ')}
      </span>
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

// Language, appearance, units, clock, time zone, and the MQTT user for live events.

import { useState } from 'react';

import { unsubscribe } from './alerts/push';
import { signOut, user } from './api/user';
import { token } from './api/token';
import { useShared } from './context';
import { systemZone } from './i18n/calendar';
import { LANGUAGES, type Language } from './i18n/text';
import { tellOtherTabs } from './otherTabs';
import { type Settings, change, credentials, settings, useWords } from './settings';
import { Dialog } from './ui/Dialog';
import { ErrorText, messageOf } from './ui/messages';
import { useValue } from './ui/observable';

export function SettingsDialog({ onClose }: { onClose: () => void }) {
  const { session } = useShared();
  const { t } = useWords();
  const chosen = useValue(settings);
  const link = useValue(session.link);
  const config = useValue(session.config);
  const select = <K extends 'language' | 'theme' | 'units' | 'clock' | 'zone'>(
    key: K,
    options: [Settings[K], string][],
  ) => (
    <label className="field">
      {t(`settings.${key}`)}
      <select value={chosen[key]} onChange={({ target }) => change({ [key]: target.value })}>
        {options.map(([value, text]) => (
          <option key={value} value={value}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
  return (
    <Dialog title={t('settings')} onClose={onClose}>
      {select('language', Object.entries(LANGUAGES) as [Language, string][])}
      {select('theme', [
        ['system', t('theme.system')],
        ['light', t('theme.light')],
        ['dark', t('theme.dark')],
      ])}
      {select('units', [
        ['metric', t('units.metric')],
        ['imperial', t('units.imperial')],
      ])}
      {select('clock', [
        ['', t('clock.locale')],
        ['h23', t('clock.h23')],
        ['h12', t('clock.h12')],
      ])}
      {select('zone', [
        ['', t('zone.system', { zone: systemZone() })],
        ...zones(chosen.zone).map((zone): [string, string] => [zone, zone.replaceAll('_', ' ')]),
      ])}
      <SignedIn />
      <h3>{t('settings.live')}</h3>
      <p>{t(`link.${link}.why`)}</p>
      {link !== 'live' && <MqttUser />}
      <p className="quiet">
        {t('settings.node', { node: config?.node.id ?? '–', address: location.host })}
      </p>
    </Dialog>
  );
}

/** Browsers list neither UTC nor all names of a zone. */
const zones = (chosen: string) =>
  [...new Set(['UTC', ...Intl.supportedValuesOf('timeZone'), chosen])].filter(Boolean);

/** The user of the page, with role and regions, and the way out. */
function SignedIn() {
  const { t } = useWords();
  const known = useValue(user);
  const [error, setError] = useState('');
  if (!known?.user) return null;
  const leave = async () => {
    // The next user of this browser may not see the same alerts.
    await unsubscribe();
    try {
      await signOut();
      credentials.set(null);
      tellOtherTabs();
      location.reload();
    } catch (problem) {
      setError(messageOf(problem));
    }
  };
  return (
    <section>
      <h3>{t('signIn.as', { user: known.user })}</h3>
      <p>
        {t(`role.${known.role}`)}
        {known.regions && ` ${t('signIn.regions', { regions: known.regions.join(', ') || '–' })}`}
      </p>
      <ErrorText text={error} />
      {token.get() && (
        <button type="button" onClick={() => void leave()}>
          {t('signOut')}
        </button>
      )}
    </section>
  );
}

/** Where MQTT needs a user, live events do, too. */
function MqttUser() {
  const { t } = useWords();
  const [username, setUsername] = useState(credentials.get()?.username ?? '');
  const [password, setPassword] = useState('');
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        credentials.set(username ? { username, password } : null);
        location.reload();
      }}
    >
      <p className="quiet">{t('settings.user.why')}</p>
      <label className="field">
        {t('settings.user')}
        <input
          autoComplete="username"
          value={username}
          onChange={({ target }) => setUsername(target.value)}
        />
      </label>
      <label className="field">
        {t('settings.password')}
        <input
          type="password"
          autoComplete="current-password"
          value={password}
          onChange={({ target }) => setPassword(target.value)}
        />
      </label>
      <footer>
        <button type="submit">{t('settings.connect')}</button>
      </footer>
    </form>
  );
}

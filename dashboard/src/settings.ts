// Settings that a user chooses for this browser.

import { createContext, useContext } from 'react';

import type { Credentials } from './live/socket';
import { isZone } from './i18n/calendar';
import type { Clock, Units } from './i18n/format';
import { LANGUAGES, type Language, preferredLanguage } from './i18n/text';
import { type Words, wordsFor } from './i18n/words';
import type { Theme } from './map/theme';
import { Observable } from './ui/observable';

export interface Settings {
  language: Language;
  theme: Theme | 'system';
  units: Units;
  clock: Clock;
  /** A time zone such as `Europe/Helsinki`; empty for that of the browser. */
  zone: string;
  /** Whether the browser notifies of new alerts. */
  notify: boolean;
  /** The filter for these alerts, as in the address of the page. */
  notifyFor: string;
  /** Whether the node sends this browser only the messages of rules. */
  onlyRules: boolean;
}

const STORED = 'meridian.settings';
const CREDENTIALS = 'meridian.mqtt';
const dark = matchMedia('(prefers-color-scheme: dark)');

function read(): Settings {
  const defaults: Settings = {
    language: preferredLanguage(navigator.languages),
    theme: 'system',
    units: ['en-US', 'en-GB', 'en-LR', 'my-MM'].includes(navigator.language)
      ? 'imperial'
      : 'metric',
    clock: '',
    zone: '',
    notify: false,
    notifyFor: '',
    onlyRules: false,
  };
  try {
    const stored = JSON.parse(localStorage.getItem(STORED) ?? '{}') as Partial<Settings>;
    const isKnown = stored.language === undefined || stored.language in LANGUAGES;
    if (stored.zone && !isZone(stored.zone)) stored.zone = '';
    return isKnown ? { ...defaults, ...stored } : defaults;
  } catch {
    return defaults;
  }
}

export const settings = new Observable<Settings>(read());
export const systemTheme = new Observable<Theme>(dark.matches ? 'dark' : 'light');
dark.addEventListener('change', () => systemTheme.set(dark.matches ? 'dark' : 'light'));

export function change(changes: Partial<Settings>): void {
  const next = { ...settings.get(), ...changes };
  localStorage.setItem(STORED, JSON.stringify(next));
  settings.set(next);
}

// Another tab has changed them.
addEventListener('storage', ({ key }) => {
  if (key === STORED) settings.set(read());
});

/** The MQTT user of the live connection. Forgotten when the last tab is closed. */
export const credentials = {
  get(): Credentials | null {
    try {
      return JSON.parse(sessionStorage.getItem(CREDENTIALS) ?? 'null') as Credentials | null;
    } catch {
      return null;
    }
  },
  set(value: Credentials | null): void {
    if (value) sessionStorage.setItem(CREDENTIALS, JSON.stringify(value));
    else sessionStorage.removeItem(CREDENTIALS);
  },
};

export const WordsContext = createContext<Words>(wordsFor(settings.get()));
export const useWords = () => useContext(WordsContext);

// Values that all screens share: the data of the session, and texts in the language of the phone.

import { type NavigationProp, useNavigation } from '@react-navigation/native';
import { useLocales } from 'expo-localization';
import { createContext, useContext, useEffect, useMemo, useState } from 'react';

import type { Alert } from '@dashboard/api/types';
import { preferredLanguage } from '@dashboard/i18n/text';
import { type Words, wordsFor } from '@dashboard/i18n/words';
import type { Session } from '@dashboard/live/session';

const CLOCK_MS = 5000;

export const SessionContext = createContext<Session | null>(null);

export function useSession(): Session {
  const session = useContext(SessionContext);
  if (!session) throw new Error('a screen is rendered before the sign-in');
  return session;
}

export const WordsContext = createContext<Words>(
  wordsFor({ language: 'en', units: 'metric', locales: [] }),
);
export const useWords = () => useContext(WordsContext);

/** Texts and units as the phone is set. */
export function usePhoneWords(): Words {
  const locales = useLocales();
  return useMemo(() => {
    const tags = locales.map(({ languageTag }) => languageTag);
    const units = ['us', 'uk'].includes(locales[0].measurementSystem ?? '') ? 'imperial' : 'metric';
    return wordsFor({ language: preferredLanguage(tags), units, locales: tags });
  }, [locales]);
}

/** The time for texts such as "12 s ago". */
export function useNow(): number {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), CLOCK_MS);
    return () => clearInterval(timer);
  }, []);
  return now;
}

/** The screens above the tabs. */
export type Routes = {
  tabs: undefined;
  vehicle: { key: string };
  commands: { key: string };
  alert: { alert: Alert };
};

export const useScreens = () => useNavigation<NavigationProp<Routes>>();

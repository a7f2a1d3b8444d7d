// Texts in the user's language: `{name}` is replaced by a value, and `{count|hour|hours}` by the
// word that fits the number.

import * as access from './texts/access';
import * as alerts from './texts/alerts';
import * as commands from './texts/commands';
import * as customer from './texts/customer';
import * as demo from './texts/demo';
import * as fences from './texts/fences';
import * as files from './texts/files';
import * as fleet from './texts/fleet';
import * as frame from './texts/frame';
import * as mqtt from './texts/mqtt';
import * as operations from './texts/operations';
import * as past from './texts/past';
import * as problems from './texts/problems';
import * as reports from './texts/reports';
import * as rules from './texts/rules';
import * as settings from './texts/settings';
import * as vehicles from './texts/vehicles';

const textsIn = (language: Language) => ({
  ...access[language],
  ...alerts[language],
  ...commands[language],
  ...customer[language],
  ...demo[language],
  ...fences[language],
  ...files[language],
  ...fleet[language],
  ...frame[language],
  ...mqtt[language],
  ...operations[language],
  ...past[language],
  ...problems[language],
  ...reports[language],
  ...rules[language],
  ...settings[language],
  ...vehicles[language],
});

export type Key = keyof ReturnType<typeof textsIn>;
export type Language = 'en' | 'de' | 'es' | 'fr';
export type Values = Record<string, string | number>;
export type Translate = (key: Key, values?: Values) => string;

export const LANGUAGES: Record<Language, string> = {
  en: 'English',
  de: 'Deutsch',
  es: 'Español',
  fr: 'Français',
};
export const TEXTS: Record<Language, Record<Key, string>> = {
  en: textsIn('en'),
  de: textsIn('de'),
  es: textsIn('es'),
  fr: textsIn('fr'),
};

export const isKey = (key: string): key is Key => key in TEXTS.en;

/** The first supported one of the browser's languages. */
export function preferredLanguage(wanted: readonly string[]): Language {
  const short = wanted.map((language) => language.slice(0, 2).toLowerCase());
  return (short.find((language) => language in TEXTS) as Language | undefined) ?? 'en';
}

export function translator(language: Language, locale: string = language): Translate {
  const number = new Intl.NumberFormat(locale, { maximumFractionDigits: 1 });
  // Each language has two forms. The phone app lacks Intl.PluralRules.
  const isOne = (count: number) => (language === 'fr' ? count < 2 : count === 1);
  return (key, values = {}) =>
    TEXTS[language][key].replace(
      /\{(\w+)(?:\|([^|}]*)\|([^}]*))?\}/g,
      (whole, name, one, other) => {
        const value = values[name as string];
        if (value === undefined) return whole as string;
        if (one !== undefined) return isOne(Number(value)) ? one : other;
        return typeof value === 'number' ? number.format(value) : value;
      },
    );
}

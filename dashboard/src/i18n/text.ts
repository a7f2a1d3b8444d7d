// Texts in the user's language: `{name}` is replaced by a value, and `{count|hour|hours}` by the
// word that fits the number.

import { de } from './de';
import { en } from './en';
import { es } from './es';
import { fr } from './fr';

export type Key = keyof typeof en;
export type Language = 'en' | 'de' | 'es' | 'fr';
export type Values = Record<string, string | number>;
export type Translate = (key: Key, values?: Values) => string;

export const LANGUAGES: Record<Language, string> = {
  en: 'English',
  de: 'Deutsch',
  es: 'Español',
  fr: 'Français',
};
export const TEXTS: Record<Language, Record<Key, string>> = { en, de, es, fr };

/** The first supported one of the browser's languages. */
export function preferredLanguage(wanted: readonly string[]): Language {
  const short = wanted.map((language) => language.slice(0, 2).toLowerCase());
  return (short.find((language) => language in TEXTS) as Language | undefined) ?? 'en';
}

export function translator(language: Language): Translate {
  const number = new Intl.NumberFormat(language, { maximumFractionDigits: 1 });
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

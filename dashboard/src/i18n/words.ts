// Texts and formats together, in the language and the units of a user.

import { systemZone } from './calendar';
import { type Clock, type Format, type Units, formatter } from './format';
import { localeFor } from './locale';
import { type Language, type Translate, translator } from './text';

export interface Words {
  t: Translate;
  format: Format;
  language: Language;
  /** The language with the country of the browser, such as `en-IE`. All formats follow it. */
  locale: string;
  units: Units;
  /** The time zone of all times, such as `Europe/Helsinki`. */
  zone: string;
}

/** Without a zone, that of the system counts. */
export function wordsFor(chosen: {
  language: Language;
  units: Units;
  zone?: string;
  clock?: Clock;
  /** The locales of a phone. Without them, those of the browser count. */
  locales?: readonly string[];
}): Words {
  const { language, units } = chosen;
  // Unit tests run without a browser.
  const wanted = chosen.locales ?? (typeof self === 'undefined' ? [] : navigator.languages);
  const locale = localeFor(language, wanted);
  const t = translator(language, locale);
  const format = formatter(locale, units, t, Date.now, chosen.zone || undefined, chosen.clock);
  return { t, format, language, locale, units, zone: chosen.zone || systemZone() };
}

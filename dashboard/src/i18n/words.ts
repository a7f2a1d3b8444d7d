// Texts and formats together, in the language and the units of a user.

import { systemZone } from './calendar';
import { type Format, type Units, formatter } from './format';
import { type Language, type Translate, translator } from './text';

export interface Words {
  t: Translate;
  format: Format;
  language: Language;
  units: Units;
  /** The time zone of all times, such as `Europe/Helsinki`. */
  zone: string;
}

/** Without a zone, that of the system counts. */
export function wordsFor(chosen: { language: Language; units: Units; zone?: string }): Words {
  const { language, units } = chosen;
  const t = translator(language);
  const format = formatter(language, units, t, Date.now, chosen.zone || undefined);
  return { t, format, language, units, zone: chosen.zone || systemZone() };
}

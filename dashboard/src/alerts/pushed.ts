// A message of the node in words. The service worker shows it while the page is closed, so nothing
// here may need the page.

import type { Alert } from '../api/types';
import type { Units } from '../i18n/format';
import { preferredLanguage } from '../i18n/text';
import { wordsFor } from '../i18n/words';
import { link } from '../link';
import { EVERYTHING, toQuery } from './filter';
import { type Notice, noticeOf, noticeOfMany } from './notify';

/** One alert, the number of several, or the message of a rule. */
export interface Pushed {
  alert?: Alert;
  count?: number;
  /** The sentence of a rule, with the id of its alert if it has only one. */
  title?: string;
  event_id?: string | null;
  language: string;
  units: Units;
}

/** The notification may be opened much later. The page then looks for its alert this far back. */
const LOOK_BACK_H = 24;

export function noticeOfPushed(pushed: Pushed): Notice {
  const { alert, count = 1, title, event_id: id, language, units } = pushed;
  const words = wordsFor({ language: preferredLanguage([language]), units });
  const notice = alert ? noticeOf(alert, words) : noticeOfMany(count, words);
  const query = toQuery({ ...EVERYTHING, hours: LOOK_BACK_H });
  if (title) return { title, tag: title, hash: link('alerts', id, query) };
  return { ...notice, hash: link('alerts', alert?.event_id, query) };
}

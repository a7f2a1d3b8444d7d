// A message of the node in words. The service worker shows it while the page is closed, so nothing
// here may need the page.

import type { Alert } from '../api/types';
import type { Units } from '../i18n/format';
import { preferredLanguage } from '../i18n/text';
import { wordsFor } from '../i18n/words';
import { link } from '../link';
import { EVERYTHING, toQuery } from './filter';
import { type Notice, noticeOf, noticeOfMany } from './notify';

/** One alert, or the number of several. */
export interface Pushed {
  alert?: Alert;
  count?: number;
  language: string;
  units: Units;
}

/** The notification may be opened much later. The page then looks for its alert this far back. */
const LOOK_BACK_H = 24;

export function noticeOfPushed({ alert, count = 1, language, units }: Pushed): Notice {
  const words = wordsFor({ language: preferredLanguage([language]), units });
  const notice = alert ? noticeOf(alert, words) : noticeOfMany(count, words);
  const query = toQuery({ ...EVERYTHING, hours: LOOK_BACK_H });
  return { ...notice, hash: link('alerts', alert?.event_id, query) };
}

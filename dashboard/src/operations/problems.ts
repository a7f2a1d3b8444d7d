// The problems that the node reports, in the language of the user.
//
// GET /api/v1/problems ─► **problems** ─► page

import type { ClusterProblem } from '../api/types';
import type { Format } from '../i18n/format';
import { type Translate, isKey } from '../i18n/text';

/** Something that the page can do about a problem. */
export type Remedy = { do: 'undrain'; node: number } | { do: 'resume' | 'test'; sink: string };

export interface Worded {
  what: string;
  next: string;
  /** The cause and the next step in the words of the node, in English. */
  details: string[];
  remedy?: Remedy;
}

export function worded(problem: ClusterProblem, t: Translate, format: Format): Worded {
  const { code, severity, text, values } = problem;
  const [key, nextKey] = [`problem.${code}`, `problem.${code}.next`];
  // A node of a later release may report a code that this page does not know.
  if (!isKey(key))
    return { what: t('problem.unknown'), next: t('problem.advice'), details: [text] };
  const [node, names, ms] = [values.node ?? 0, values.names.join(', '), values.duration_ms ?? 0];
  const amount = (value: number) => (code === 'disk_full' ? format.bytes(value) : value);
  const [count, wanted] = [amount(values.count ?? 0), amount(values.wanted ?? 0)];
  const shown = { node, names, count, wanted, ms, duration: format.duration(ms) };
  const details = [values.reason, values.next_step].filter((one): one is string => Boolean(one));
  const advice = details.length ? t('problem.advice') : '';
  const words = { what: t(key, shown), next: isKey(nextKey) ? t(nextKey, shown) : advice, details };
  switch (code) {
    case 'node_down': {
      const what = severity === 'risk' ? t('problem.node_down.served', shown) : words.what;
      // The node knows the cause, which a restart does not always remove.
      const next = values.next_step ? advice : words.next;
      const lost = values.can_evict ? ` ${t('problem.node_down.lost')}` : '';
      return { what, next: next + lost, details };
    }
    case 'drained':
      // The next step of the node is a command, and the page has a button instead.
      return { ...words, details: [], remedy: { do: 'undrain', node } };
    case 'sink_blocked':
    case 'sink_retrying':
      return { ...words, remedy: { do: 'test', sink: names } };
    case 'sink_paused':
      return { ...words, remedy: { do: 'resume', sink: names } };
    default:
      return words;
  }
}

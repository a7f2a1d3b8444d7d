// The problems that the node reports, in the language of the user.
//
// GET /api/v1/problems ─► **problems** ─► page

import type { ClusterProblem } from '../api/types';
import { en } from '../i18n/en';
import type { Format } from '../i18n/format';
import type { Key, Translate } from '../i18n/text';

/** Something that the page can do about a problem. */
export type Remedy = { do: 'undrain'; node: number } | { do: 'resume' | 'test'; sink: string };

export interface Worded {
  what: string;
  next: string;
  remedy?: Remedy;
}

const isKey = (key: string): key is Key => key in en;

export function worded(problem: ClusterProblem, t: Translate, format: Format): Worded {
  const { code, severity, text, values } = problem;
  const [key, nextKey] = [`problem.${code}`, `problem.${code}.next`];
  // A node of a later release may report a code that this page does not know.
  if (!isKey(key)) return { what: text, next: '' };
  const [node, names, ms] = [values.node ?? 0, values.names.join(', '), values.duration_ms ?? 0];
  const amount = (value: number) => (code === 'disk_full' ? format.bytes(value) : value);
  const [count, wanted] = [amount(values.count ?? 0), amount(values.wanted ?? 0)];
  const reason = values.reason ?? '';
  const shown = { node, names, count, wanted, reason, ms, duration: format.duration(ms) };
  const translated = isKey(nextKey) ? t(nextKey, shown) : '';
  const [what, next] = [t(key, shown), values.next_step ?? translated];
  switch (code) {
    case 'node_down': {
      const served = severity === 'risk' ? ` ${t('problem.node_down.served')}` : '';
      const lost = values.can_evict ? `. ${t('problem.node_down.lost')}` : '';
      return { what: `${what}${reason && ` (${reason})`}${served}`, next: next + lost };
    }
    case 'drained':
      // The next step of the node is a command, and the page has a button instead.
      return { what, next: translated, remedy: { do: 'undrain', node } };
    case 'sink_blocked':
    case 'sink_retrying':
      return { what, next, remedy: { do: 'test', sink: names } };
    case 'sink_paused':
      return { what, next, remedy: { do: 'resume', sink: names } };
    default:
      return { what, next };
  }
}

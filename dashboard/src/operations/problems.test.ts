import { expect, it } from 'vitest';

import type { ClusterProblem } from '../api/types';
import { formatter } from '../i18n/format';
import { type Language, translator } from '../i18n/text';
import { worded } from './problems';

type Values = Partial<ClusterProblem['values']>;

function words(code: string, values: Values, language: Language = 'en') {
  const t = translator(language);
  const problem = { code, severity: 'risk', text: 'in English', values: { names: [], ...values } };
  return worded(problem as ClusterProblem, t, formatter(language, 'metric', t));
}

it('a problem is translated with its values', () => {
  expect(words('too_few_nodes', { count: 1, wanted: 3, names: ['hel', 'osl'] }, 'es')).toEqual({
    what: 'Solo 1 de 3 copias de hel, osl',
    next: 'Añade otro nodo.',
    details: [],
  });
  expect(words('sink_behind', { names: ['lake'], duration_ms: 120_000 }).what).toContain('2 min');
});

it('a node is to be given up only if the node that reports it says so', () => {
  const values = { node: 2, reason: 'expired', next_step: 'replace the file' };
  expect(words('node_down', values)).toEqual({
    what: 'Node 2 does not answer. All shards are still available.',
    next: 'The report of the node below has the cause and the next step.',
    details: ['expired', 'replace the file'],
  });
  expect(words('node_down', { ...values, can_evict: true }).next).toContain('give it up');
});

it('a drained node and a paused sink can be undone at once', () => {
  expect(words('drained', { node: 2 }).remedy).toEqual({ do: 'undrain', node: 2 });
  const paused = words('sink_paused', { names: ['lake'], count: 7 });
  expect(paused.remedy).toEqual({ do: 'resume', sink: 'lake' });
  expect(paused.what).toContain('7 events');
});

it('a sink can be tested only if its destination fails', () => {
  const blocked = words('sink_blocked', { names: ['lake'], next_step: 'no column' });
  expect([blocked.details, blocked.remedy?.do]).toEqual([['no column'], 'test']);
  expect(words('sink_waits_for_standby', { names: ['lake'] }).remedy).toBeUndefined();
});

it('an unknown code is shown in the words of the node', () => {
  expect(words('new_kind', {}, 'es').details).toEqual(['in English']);
});

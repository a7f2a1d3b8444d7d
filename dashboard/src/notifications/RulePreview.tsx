// Says how many vehicles a rule matches, and how often it would have fired in the last week.

import { Refused, call } from '../api/client';
import { pause, useRead } from '../api/queries';
import type { Schemas } from '../api/types';
import { useWords } from '../settings';
import { NodeWords } from '../ui/messages';
import type { Rule } from './settings';

const TYPING_MS = 400;

async function preview(body: object, signal: AbortSignal) {
  await pause(TYPING_MS);
  try {
    return await call<Schemas['RulePreview']>('rule-preview', { method: 'POST', body, signal });
  } catch (problem) {
    // A node of release 0.3 lacks the route.
    if (problem instanceof Refused && [404, 405].includes(problem.status)) return null;
    throw problem;
  }
}

export function RulePreview({ value }: { value: Rule }) {
  const { t, format } = useWords();
  // Typing a name or an address must not search the history again.
  const conditions = { ...value, name: '', recipients: [], quiet: null, escalation: null };
  const { data, error } = useRead({
    queryKey: ['rule-preview', conditions],
    queryFn: ({ signal }) => preview(conditions, signal),
  });
  if (error) {
    return (
      <p className="rule-preview" role="status" data-doubt>
        {t('notice.preview.failed')}
        <NodeWords texts={[error]} />
      </p>
    );
  }
  if (!data) return null;
  const { vehicles, alerts: count, since } = data;
  return (
    <p className="rule-preview" role="status" data-doubt={!vehicles}>
      <strong>{t('notice.preview.vehicles', { count: vehicles })}</strong>{' '}
      {since === null
        ? t('notice.preview.week', { count })
        : t('notice.preview.since', { count, time: format.dateAndTime(since) })}
    </p>
  );
}

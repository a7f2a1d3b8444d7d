// The messages that rules have sent to the dashboard.

import { useState } from 'react';

import { Refused, call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { Page, Saved, Schemas } from '../api/types';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { ErrorText } from '../ui/messages';
import { Select } from './fields';
import type { Rule } from './settings';

const REFRESH_MS = 3000;

async function readMessages(rule: string, signal: AbortSignal) {
  const path = `rule-messages${rule && `?rule=${segment(rule)}`}`;
  try {
    return (await call<Schemas['RuleMessages']>(path, { signal })).data;
  } catch (problem) {
    // While a node of release 0.3 runs, no rule has this channel.
    if (problem instanceof Refused && problem.status === 404) return [];
    throw problem;
  }
}

export function RuleMessages({ onRules, onClose }: { onRules: () => void; onClose: () => void }) {
  const { t, format } = useWords();
  const [chosen, setChosen] = useState('');
  const rules = useRead({
    queryKey: ['alert-rules'],
    queryFn: ({ signal }) => call<Page<Saved<Rule>>>('alert-rules', { signal }),
  });
  const { data, error } = useRead({
    queryKey: ['rule-messages', chosen],
    queryFn: ({ signal }) => readMessages(chosen, signal),
    refetchInterval: REFRESH_MS,
  });
  const names = rules.data?.data.map(({ id, settings }) => [id, settings.name] as const) ?? [];
  return (
    <Dialog title={t('notice.messages.title')} onClose={onClose}>
      <ErrorText text={error ?? rules.error} />
      {names.length > 1 && (
        <Select
          label={t('notice.rule')}
          value={chosen}
          options={[['', t('report.all')], ...names]}
          onChange={setChosen}
        />
      )}
      {!data && !error && <p role="status">{t('loading')}</p>}
      {data?.length === 0 && <p>{t('notice.messages.none')}</p>}
      <ul className="rule-messages">
        {data?.map(({ rule, rule_name: name, ts, subject, text, critical }) => (
          <li key={`${rule} ${ts} ${subject}`} data-critical={critical}>
            <small>
              {critical && <strong>{t('level.critical')} · </strong>}
              {name} · {format.dateAndTime(ts)}
            </small>
            <details>
              <summary>{subject}</summary>
              <p>{text}</p>
            </details>
          </li>
        ))}
      </ul>
      <footer>
        <button type="button" onClick={onRules}>
          {t('notice.messages.rules')}
        </button>
      </footer>
    </Dialog>
  );
}

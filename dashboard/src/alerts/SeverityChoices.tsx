// The dialog in which an administrator changes the severities of the company's alerts.

import { type FormEvent, useState } from 'react';

import { call } from '../api/client';
import { useRead } from '../api/queries';
import type { Schemas } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { isKey } from '../i18n/text';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { ErrorText, messageOf } from '../ui/messages';
import { SEVERITIES, type Severity } from './severity';
import { TYPES } from './words';

type Choice = Schemas['SeverityChoice'];
type Severities = Schemas['AlertSeverities'];

const PATH = 'alert-severities';

const keyOf = ({ type, reason }: Choice) => `${type} ${reason?.toLowerCase() ?? ''}`;

/** A later choice replaces an earlier one for the same alerts. */
const byKey = (choices: Choice[]) => new Map(choices.map((choice) => [keyOf(choice), choice]));

export function SeverityChoices() {
  const { t } = useWords();
  const [isShown, setShown] = useState(false);
  if (!useMay('admin')) return null;
  return (
    <>
      <button type="button" className="chip" onClick={() => setShown(true)}>
        {t('level.title')}
      </button>
      {isShown && <SeverityDialog onClose={() => setShown(false)} />}
    </>
  );
}

function SeverityDialog({ onClose }: { onClose: () => void }) {
  const { t } = useWords();
  const { data, error } = useRead({ queryKey: [PATH], queryFn: () => call<Severities>(PATH) });
  return (
    <Dialog title={t('level.title')} onClose={onClose}>
      <p>{t('level.meaning')}</p>
      <ErrorText text={error} />
      {data && <SeverityForm stored={data} onClose={onClose} />}
    </Dialog>
  );
}

function SeverityForm({ stored, onClose }: { stored: Severities; onClose: () => void }) {
  const { session } = useShared();
  const { t } = useWords();
  const [choices, setChoices] = useState(stored.choices);
  const [reason, setReason] = useState('');
  const [error, setError] = useState<string>();
  const ofTypes = Object.values(TYPES)
    .flat()
    .map((type): Choice => ({ type, severity: 'warning' }));
  const rows = [...byKey([...ofTypes, ...stored.defaults, ...choices]).values()];
  const typed: Choice[] = reason.trim()
    ? [{ type: 'alarm', reason: reason.trim(), severity: 'critical' }]
    : [];
  const save = (event: FormEvent) => {
    event.preventDefault();
    const body = { choices: [...byKey([...choices, ...typed]).values()] };
    call(PATH, { method: 'PUT', body }).then(
      () => {
        session.refreshAll();
        onClose();
      },
      (problem: unknown) => setError(messageOf(problem)),
    );
  };
  return (
    <form className="severities" onSubmit={save}>
      {rows.map((row) => {
        const name = `type.${row.type}`;
        const choose = (severity: Severity) => setChoices([...choices, { ...row, severity }]);
        return (
          <label key={keyOf(row)}>
            {[isKey(name) ? t(name) : row.type, row.reason].filter(Boolean).join(': ')}
            <select
              value={row.severity}
              onChange={({ target }) => choose(target.value as Severity)}
            >
              {SEVERITIES.map((one) => (
                <option key={one} value={one}>
                  {t(`level.${one}`)}
                </option>
              ))}
            </select>
          </label>
        );
      })}
      <label>
        {t('level.another')}
        <input
          value={reason}
          placeholder="powerCut"
          onChange={({ target }) => setReason(target.value)}
        />
      </label>
      <ErrorText text={error} />
      <footer>
        <button type="button" onClick={() => setChoices([])}>
          {t('level.defaults')}
        </button>
        <button type="submit" className="primary">
          {t('level.save')}
        </button>
      </footer>
    </form>
  );
}

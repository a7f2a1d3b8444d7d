// Commands to one vehicle: a form that sends one, and the fates of the last ones.

import { type FormEvent, useId, useState } from 'react';

import { Refused, call, segment } from '../api/client';
import type { Command } from '../api/types';
import { useMay } from '../api/user';
import { type Named, pathOf } from '../fleet/past';
import { useWords } from '../settings';
import { Icon, type IconName } from '../ui/Icon';
import { ErrorText, NodeWords, messageOf } from '../ui/messages';
import {
  EXPIRIES_S,
  NAME_MAX,
  PAYLOAD_MAX,
  USUAL_EXPIRY_S,
  commandInWords,
  mayWithdraw,
  usePolledList,
} from './command';

const MARKS: Record<Command['state'], IconName> = {
  queued: 'pause',
  delivered: 'next',
  answered: 'good',
  expired: 'warning',
  withdrawn: 'close',
};

/** Asks for the commands while their section is open. */
export function Commands({ vehicle }: { vehicle: Named }) {
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t('command.title')}</summary>
      {isOpen && <OpenCommands vehicle={vehicle} />}
    </details>
  );
}

function OpenCommands({ vehicle }: { vehicle: Named }) {
  const path = pathOf(vehicle, 'commands');
  const { t } = useWords();
  const maySend = useMay('dispatcher');
  const { list: commands, error, reload } = usePolledList<Command>(path);
  const withdraw = (id: string) =>
    call(pathOf(vehicle, `commands/${segment(id)}/withdraw`), { method: 'POST' }).finally(reload);
  const names = [...new Set(commands?.map(({ name }) => name))];
  return (
    <section>
      {maySend && <CommandForm path={path} names={names} onSent={reload} />}
      <ErrorText text={error} />
      {commands?.length === 0 && <p className="quiet">{t('command.none')}</p>}
      <ul className="lines commands" aria-live="polite">
        {commands?.map((command) => (
          <Fate key={command.id} command={command} onWithdraw={maySend ? withdraw : undefined} />
        ))}
      </ul>
    </section>
  );
}

interface FormProps {
  path: string;
  /** Names of earlier commands, as suggestions. */
  names: string[];
  onSent: () => void;
}

function CommandForm({ path, names, onSent }: FormProps) {
  const { t } = useWords();
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<string>();
  const send = async (event: FormEvent<HTMLFormElement>) => {
    event.preventDefault();
    // The button stays enabled, and so keeps the focus.
    if (isBusy) return;
    const form = event.currentTarget;
    const body = commandIn(new FormData(form));
    setBusy(true);
    setError(undefined);
    try {
      await call(path, { method: 'POST', body });
      form.reset();
    } catch (problem) {
      setError(messageOf(problem));
    }
    setBusy(false);
    onSent();
  };
  return (
    <form onSubmit={(event) => void send(event)}>
      <CommandFields names={names} />
      <p>
        <button type="submit" className="primary" aria-disabled={isBusy}>
          {t('command.send')}
        </button>
      </p>
      <ErrorText text={error && t('command.failed')} />
      <NodeWords texts={error ? [error] : []} />
    </form>
  );
}

/** The members of a request for the values of `CommandFields`. */
export function commandIn(values: FormData) {
  const { name, payload, expiry } = Object.fromEntries(values);
  return { name: String(name).trim(), payload, expires_in_s: Number(expiry) };
}

export function CommandFields({ names }: Pick<FormProps, 'names'>) {
  const { t, format } = useWords();
  const namesId = useId();
  return (
    <>
      <div className="fields">
        <label className="field">
          {t('command.name')}
          <input name="name" required maxLength={NAME_MAX} pattern="[^\/+#]+" list={namesId} />
        </label>
        <label className="field">
          {t('command.expiry')}
          <select name="expiry" defaultValue={USUAL_EXPIRY_S}>
            {EXPIRIES_S.map((seconds) => (
              <option key={seconds} value={seconds}>
                {format.duration(1000 * seconds)}
              </option>
            ))}
          </select>
        </label>
      </div>
      <datalist id={namesId}>
        {names.map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <label className="field">
        {t('command.payload')}
        <textarea name="payload" rows={2} maxLength={PAYLOAD_MAX} />
      </label>
    </>
  );
}

interface FateProps {
  command: Command;
  /** Without it, the command cannot be withdrawn. */
  onWithdraw: ((id: string) => Promise<unknown>) | undefined;
}

function Fate({ command, onWithdraw }: FateProps) {
  const { t, format } = useWords();
  const [problem, setProblem] = useState<unknown>();
  const { state, answer } = command;
  const isTooLate = problem instanceof Refused && problem.status === 409;
  const { fate, origin } = commandInWords(command, t, format);
  return (
    <li>
      <Icon name={MARKS[state]} size={18} />
      <div>
        <p>
          <b>{command.name}</b> {command.payload}
        </p>
        <p>{fate}</p>
        {answer && <pre>{answer}</pre>}
        <p className="quiet">{origin}</p>
        {mayWithdraw(command) && onWithdraw && (
          <button type="button" onClick={() => void onWithdraw(command.id).catch(setProblem)}>
            {t('command.withdraw')} <span className="hidden">{command.name}</span>
          </button>
        )}
        {problem !== undefined && state !== 'withdrawn' && (
          <>
            <ErrorText text={t(isTooLate ? 'command.tooLate' : 'command.notWithdrawn')} />
            <NodeWords texts={isTooLate ? [] : [messageOf(problem)]} />
          </>
        )}
      </div>
    </li>
  );
}

// The form of a new job. It counts the vehicles, and asks before it sends.

import { type FormEvent, useRef, useState } from 'react';

import { Refused, call } from '../api/client';
import type { Schemas } from '../api/types';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { Select } from '../notifications/fields';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { Icon } from '../ui/Icon';
import { ErrorText, NodeWords, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { CommandFields, commandIn } from './Commands';
import { GroupSelect } from './GroupSelect';

type JobTrial = Schemas['JobTrial'];
type JobDraft = ReturnType<typeof jobIn>;

interface CountedJob {
  job: JobDraft;
  /** Null if the node cannot count. */
  count: number | null;
}

function jobIn(values: FormData, fence: string, group: string) {
  return {
    ...commandIn(values),
    target: { ...(fence && { fence }), ...(group && { group }) },
    include_later: values.has('later'),
    only_while: values.has('parked') ? ['parked'] : [],
  };
}

async function countVehicles(body: JobDraft): Promise<number | null> {
  try {
    return (await call<JobTrial>('jobs/preview', { method: 'POST', body })).devices;
  } catch (problem) {
    // A node of release 0.3 lacks the route, and refuses an unknown change to all but admins.
    const isOlder =
      problem instanceof Refused && !problem.field && [403, 404, 405].includes(problem.status);
    if (isOlder) return null;
    throw problem;
  }
}

/** Runs one request at a time, and keeps the error of the last one. */
function useAttempts() {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<{ text: string; cause?: string }>();
  const attempt = async (failure: string, step: () => Promise<void>) => {
    if (isBusy) return;
    setBusy(true);
    setError(undefined);
    await step().catch((problem: unknown) =>
      setError({ text: failure, cause: messageOf(problem) }),
    );
    setBusy(false);
  };
  return { isBusy, error, setError, attempt };
}

export function JobForm({ onSent }: { onSent: () => void }) {
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences).map((one): [string, string] => [idOf(one), nameOf(one)]);
  const form = useRef<HTMLFormElement>(null);
  const [fence, setFence] = useState('');
  const [group, setGroup] = useState('');
  const [asked, setAsked] = useState<CountedJob>();
  const { isBusy, error, setError, attempt } = useAttempts();
  const ask = (event: FormEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (!fence && !group) return setError({ text: t('job.choose') });
    const job = jobIn(new FormData(event.currentTarget), fence, group);
    void attempt(t('job.unchecked'), async () => {
      const count = await countVehicles(job);
      if (count === 0 && !job.include_later) setError({ text: t('job.empty') });
      else setAsked({ job, count });
    });
  };
  const send = (body: JobDraft) =>
    attempt(t('command.failed'), async () => {
      setAsked(undefined);
      await call('jobs', { method: 'POST', body }).finally(onSent);
      form.current?.reset();
      setFence('');
      setGroup('');
    });
  return (
    <form ref={form} className="lines" onSubmit={ask}>
      <div className="fields">
        <Select
          label={t('report.fence')}
          value={fence}
          options={[['', t('job.anywhere')], ...fences]}
          onChange={setFence}
        />
        <GroupSelect value={group} none={t('group.all')} onChange={setGroup} />
      </div>
      <CommandFields names={[]} />
      {(['later', 'parked'] as const).map((name) => (
        <label key={name} className="check">
          <input type="checkbox" name={name} />
          {t(`job.${name}`)}
        </label>
      ))}
      <p>
        <button type="submit" className="primary" aria-disabled={isBusy}>
          {t('command.send')}…
        </button>
      </p>
      <ErrorText text={error?.text} />
      <NodeWords texts={error?.cause ? [error.cause] : []} />
      {asked && (
        <JobQuestion
          {...asked}
          fence={fences.find(([id]) => id === asked.job.target.fence)?.[1]}
          onClose={() => setAsked(undefined)}
          onSend={() => void send(asked.job)}
        />
      )}
    </form>
  );
}

interface QuestionProps extends CountedJob {
  /** The name of the fence of the job. */
  fence: string | undefined;
  onClose: () => void;
  onSend: () => void;
}

function JobQuestion({ job, count, fence, onClose, onSend }: QuestionProps) {
  const { t, format } = useWords();
  const { name, target } = job;
  const isParked = job.only_while.length > 0;
  const title = count === null ? t('job.ask.uncounted', { name }) : t('job.ask', { name, count });
  return (
    <Dialog title={title} onClose={onClose}>
      {!isParked && (
        <p className="danger">
          <Icon name="warning" /> <span>{t('job.ask.moving')}</span>
        </p>
      )}
      <ul className="effects">
        {fence && <li>{t('job.ask.fence', { fence })}</li>}
        {target.group && <li>{t('job.ask.group', { group: target.group })}</li>}
        {job.include_later && <li>{t('job.ask.later')}</li>}
        {isParked && <li>{t('job.ask.parked')}</li>}
        <li>{t('job.ask.end', { duration: format.duration(1000 * job.expires_in_s) })}</li>
      </ul>
      <footer>
        <button type="button" onClick={onClose}>
          {t('cancel')}
        </button>
        <button type="button" className="primary" onClick={onSend}>
          {t('job.start')}
        </button>
      </footer>
    </Dialog>
  );
}

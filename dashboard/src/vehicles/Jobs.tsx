// Jobs: a form that sends a command to a group or to the vehicles in a fence, and all jobs.

import { type FormEvent, useState } from 'react';

import { call, segment } from '../api/client';
import type { Job, JobDevice } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { Select } from '../notifications/fields';
import { link } from '../route';
import { useWords } from '../settings';
import { BackTitle } from '../ui/BackTitle';
import { Icon, type IconName } from '../ui/Icon';
import { ErrorText, NodeWords, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { CommandFields, commandIn, usePolledList } from './Commands';
import { GroupSelect } from './GroupSelect';

const DEVICES_SHOWN = 200;
const DEVICE_STATES = ['waiting', 'queued', 'delivered', 'answered', 'expired', 'unsent'] as const;
const MARKS: Record<Job['state'], IconName> = {
  running: 'play',
  completed: 'good',
  expired: 'warning',
  cancelled: 'close',
};

export function Jobs() {
  const { t } = useWords();
  const mayChange = useMay('dispatcher');
  const { list: jobs, error, reload } = usePolledList<Job>('jobs');
  return (
    <div className="details">
      <BackTitle href={link('fleet')} back={t('fleet.back')} title={t('job.title')} />
      {mayChange && <JobForm onSent={reload} />}
      <ErrorText text={error} />
      {jobs?.length === 0 && <p className="quiet">{t('job.none')}</p>}
      <ul className="lines commands">
        {[...(jobs ?? [])].reverse().map((job) => (
          <JobLine key={job.id} job={job} onCancelled={mayChange ? reload : undefined} />
        ))}
      </ul>
    </div>
  );
}

function JobForm({ onSent }: { onSent: () => void }) {
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences);
  const [fence, setFence] = useState('');
  const [group, setGroup] = useState('');
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<{ text: string; cause?: string }>();
  const send = async (event: FormEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (isBusy) return;
    if (!fence && !group) return setError({ text: t('job.choose') });
    const form = event.currentTarget;
    const values = new FormData(form);
    const body = {
      ...commandIn(values),
      target: { ...(fence && { fence }), ...(group && { group }) },
      include_later: values.has('later'),
      only_while: values.has('parked') ? ['parked'] : [],
    };
    setBusy(true);
    setError(undefined);
    try {
      await call('jobs', { method: 'POST', body });
      form.reset();
      setFence('');
      setGroup('');
    } catch (problem) {
      setError({ text: t('command.failed'), cause: messageOf(problem) });
    }
    setBusy(false);
    onSent();
  };
  return (
    <form className="lines" onSubmit={(event) => void send(event)}>
      <div className="fields">
        <Select
          label={t('report.fence')}
          value={fence}
          options={[
            ['', t('job.anywhere')],
            ...fences.map((one): [string, string] => [idOf(one), nameOf(one)]),
          ]}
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
          {t('command.send')}
        </button>
      </p>
      <ErrorText text={error?.text} />
      <NodeWords texts={error?.cause ? [error.cause] : []} />
    </form>
  );
}

/** Without `onCancelled`, the job cannot be cancelled. */
function JobLine({ job, onCancelled }: { job: Job; onCancelled: (() => void) | undefined }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const [isOpen, setOpen] = useState(false);
  const [error, setError] = useState<string>();
  const { state, totals, target } = job;
  const fence = useValue(session.fences).find((one) => idOf(one) === target?.fence);
  const path = `jobs/${segment(job.id)}`;
  const cancel = () =>
    call(`${path}/cancel`, { method: 'POST' }).then(onCancelled, (problem: unknown) =>
      setError(messageOf(problem)),
    );
  const time = format.dateAndTime(job.cancelled_ts ?? job.completed_ts ?? job.expires_ts);
  const choices = [
    fence ? nameOf(fence) : target?.fence,
    target?.group,
    job.include_later && t('job.later'),
    job.only_while.includes('parked') && t('job.parked'),
    job.by,
  ];
  const counts = DEVICE_STATES.filter((one) => totals[one] > 0).map(
    (one) => `${format.number(totals[one])} × ${t(`job.device.${one}`)}`,
  );
  return (
    <li>
      <Icon name={MARKS[state]} size={18} />
      <div>
        <p>
          <b>{job.name}</b> {job.payload}
        </p>
        <p className="quiet">{choices.filter(Boolean).join(' · ')}</p>
        <p>{t(`job.${state}`, { time })}</p>
        <details onToggle={(event) => setOpen(event.currentTarget.open)}>
          <summary>{counts.join(', ') || t('fleet.count', { count: 0 })}</summary>
          {isOpen && <JobDevices path={path} total={totals.devices} />}
        </details>
        {state === 'running' && onCancelled && (
          <button type="button" onClick={() => void cancel()}>
            {t('job.cancel')} <span className="hidden">{job.name}</span>
          </button>
        )}
        <ErrorText text={error} />
      </div>
    </li>
  );
}

function JobDevices({ path, total }: { path: string; total: number }) {
  const { t } = useWords();
  const { list, error } = usePolledList<JobDevice>(`${path}/devices?limit=${DEVICES_SHOWN}`);
  return (
    <>
      <ErrorText text={error} />
      {list?.map(({ device, region, state, command }) => (
        <p key={`${region}/${device}`}>
          <b>{device}</b> {t(`job.device.${state}`)} {command?.answer && <q>{command.answer}</q>}
        </p>
      ))}
      {total > DEVICES_SHOWN && <p className="quiet">{t('job.more', { shown: DEVICES_SHOWN })}</p>}
    </>
  );
}

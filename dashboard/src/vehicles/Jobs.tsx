// Jobs: a form that sends a command to a group or to the vehicles in a fence, and all jobs.

import { useState } from 'react';

import { call, segment } from '../api/client';
import type { Job, JobDevice } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { link } from '../route';
import { useWords } from '../settings';
import { BackTitle } from '../ui/BackTitle';
import { Icon, type IconName } from '../ui/Icon';
import { ErrorText, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { usePolledList } from './command';
import { JobForm } from './JobForm';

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
      {list?.map(({ device, name, region, state, waiting_for, command }) => (
        <p key={`${region}/${device}`}>
          <b>{name ?? device}</b>{' '}
          {t(waiting_for ? `job.waits.${waiting_for}` : `job.device.${state}`)}{' '}
          {command?.answer && <q>{command.answer}</q>}
        </p>
      ))}
      {total > DEVICES_SHOWN && <p className="quiet">{t('job.more', { shown: DEVICES_SHOWN })}</p>}
    </>
  );
}

// The links of a vehicle for customers: a dispatcher makes one, copies it, and revokes it.

import './customer.css';

import { useEffect, useId, useRef, useState } from 'react';

import { call, list, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { CustomerLink, NewCustomerLink } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import type { Vehicle } from '../fleet/vehicle';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { Icon } from '../ui/Icon';
import { ErrorText, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';

const HOUR_MS = 3_600_000;
const HOURS = [1, 2, 4, 8, 12, 24, 72, 168];
const USUAL_HOURS = 4;
/** The limit of the node. */
const LABEL_CHARS_MAX = 100;

export function CustomerLinks({ vehicle }: { vehicle: Vehicle }) {
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  if (!useMay('dispatcher')) return null;
  return (
    <div className="tools">
      <button type="button" onClick={() => setOpen(true)}>
        <Icon name="link" size={18} /> {t('share.title')}
      </button>
      {isOpen && (
        <Dialog title={t('share.title')} onClose={() => setOpen(false)}>
          <Links vehicle={vehicle} />
        </Dialog>
      )}
    </div>
  );
}

function Links({ vehicle }: { vehicle: Vehicle }) {
  const { t } = useWords();
  const { device, region, key } = vehicle;
  const [created, setCreated] = useState<NewCustomerLink | null>(null);
  const [error, setError] = useState('');
  // Only if regions separate equal names does the region belong to the vehicle.
  const ownRegion = key === device ? null : region;
  const read = useRead({
    queryKey: ['customer links', device],
    queryFn: ({ signal }) =>
      list<CustomerLink>(`customer-links?device=${segment(device)}`, { signal }),
  });
  const links = read.data?.data.filter((one) => (ownRegion ?? one.region) === one.region) ?? [];
  const change = (request: Promise<void>) => {
    setError('');
    return request.catch((problem: unknown) => setError(messageOf(problem))).then(read.reload);
  };
  const create = (wanted: Wanted) => {
    const options = { method: 'POST', body: { device, region, ...wanted } } as const;
    return change(call<NewCustomerLink>('customer-links', options).then(setCreated));
  };
  const revoke = (id: string) => {
    const request = call(`customer-links/${segment(id)}`, { method: 'DELETE' });
    return change(request.then(() => setCreated((shown) => (shown?.id === id ? null : shown))));
  };
  return (
    <>
      <p>{t('share.about')}</p>
      {created ? <Created link={created} /> : <LinkForm vehicle={vehicle} onCreate={create} />}
      <ErrorText text={error || read.error} />
      {links.length > 0 && (
        <section className="customer-links">
          <h3>{t('share.existing')}</h3>
          <ul>
            {links.toReversed().map((link) => (
              <LinkRow key={link.id} link={link} onRevoke={() => void revoke(link.id)} />
            ))}
          </ul>
        </section>
      )}
    </>
  );
}

interface Wanted {
  until: number;
  label: string;
  fence: string | null;
}

interface LinkFormProps {
  vehicle: Vehicle;
  onCreate: (wanted: Wanted) => Promise<void>;
}

function LinkForm({ vehicle, onCreate }: LinkFormProps) {
  const { t } = useWords();
  const id = useId();
  const [isBusy, setBusy] = useState(false);
  const fences = useValue(useShared().session.fences);
  const ahead = fences.filter((fence) => !vehicle.fences.includes(idOf(fence)));
  const submit = (form: FormData) => {
    setBusy(true);
    void onCreate({
      until: Date.now() + Number(form.get('hours')) * HOUR_MS,
      label: String(form.get('label')).trim(),
      fence: String(form.get('fence')) || null,
    }).then(() => setBusy(false));
  };
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        submit(new FormData(event.currentTarget));
      }}
    >
      <div className="field">
        <label htmlFor={`${id}-label`}>{t('share.label')}</label>
        <input
          id={`${id}-label`}
          name="label"
          maxLength={LABEL_CHARS_MAX}
          placeholder={t('customer.title')}
        />
      </div>
      <div className="field">
        <label htmlFor={`${id}-hours`}>{t('share.hours')}</label>
        <select id={`${id}-hours`} name="hours" defaultValue={USUAL_HOURS}>
          {HOURS.map((count) => (
            <option key={count} value={count}>
              {count < 48 ? t('range.hours', { count }) : t('range.days', { count: count / 24 })}
            </option>
          ))}
        </select>
      </div>
      <div className="field">
        <label htmlFor={`${id}-fence`}>{t('share.fence')}</label>
        <select id={`${id}-fence`} name="fence">
          <option value="">{t('share.noFence')}</option>
          {ahead.map((fence) => (
            <option key={idOf(fence)} value={idOf(fence)}>
              {nameOf(fence)}
            </option>
          ))}
        </select>
      </div>
      <footer>
        <button type="submit" className="primary" disabled={isBusy}>
          {t('share.create')}
        </button>
      </footer>
    </form>
  );
}

function Created({ link }: { link: NewCustomerLink }) {
  const { t } = useWords();
  const id = useId();
  const input = useRef<HTMLInputElement>(null);
  const [note, setNote] = useState<'once' | 'copied' | 'notCopied'>('once');
  const url = new URL(link.url, location.origin).href;
  const select = () => {
    input.current?.focus();
    input.current?.select();
  };
  useEffect(select, []);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(url);
      setNote('copied');
    } catch {
      // A page without HTTPS has no clipboard.
      select();
      setNote('notCopied');
    }
  };
  return (
    <>
      <div className="field">
        <label htmlFor={id}>{t('share.url')}</label>
        <input ref={input} id={id} readOnly value={url} />
        <small className="quiet" role="status">
          {t(`share.${note}`)}
        </small>
      </div>
      <footer>
        <button type="button" className="primary" onClick={() => void copy()}>
          {t('share.copy')}
        </button>
      </footer>
    </>
  );
}

function LinkRow({ link, onRevoke }: { link: CustomerLink; onRevoke: () => void }) {
  const { t, format } = useWords();
  const fence = useValue(useShared().session.fences).find((one) => idOf(one) === link.fence);
  const values = {
    time: format.time(link.until),
    fence: fence ? nameOf(fence) : (link.fence ?? ''),
  };
  const end =
    link.arrived === null
      ? t(link.fence === null ? 'share.until' : 'share.untilFence', values)
      : t('customer.arrived', { time: format.time(link.arrived) });
  return (
    <li>
      <span>
        <b>{link.label ?? t('customer.title')}</b>
        <small className="quiet">
          {end} {link.by && t('share.by', { user: link.by })}
        </small>
      </span>
      <button type="button" className="dangerous" onClick={onRevoke}>
        {t('share.revoke')}
      </button>
    </li>
  );
}

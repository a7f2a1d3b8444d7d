// The tokens of programs. The secret of a new one is shown once.

import { useEffect, useRef, useState } from 'react';

import { call } from '../api/client';
import type { ApiToken, CreatedToken } from '../api/types';
import { user } from '../api/user';
import { Select } from '../notifications/fields';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { useNow } from '../ui/clock';
import { useValue } from '../ui/observable';
import { AccountList, type EditorProps } from './AccountList';
import { TenantField, useTenantColumn } from './TenantField';
import { FormDialog, NameField, Names, type Rights, RightsFields, inRequest } from './fields';

const DAY_MS = 86_400_000;
/** 0 stands for no end. */
const DAYS = [1, 7, 30, 90, 365, 0];
const USUAL_DAYS = 90;

export function Tokens() {
  const { t, format } = useWords();
  const tenantColumn = useTenantColumn();
  const now = useNow();
  const end = ({ expires }: ApiToken) => {
    if (expires === null) return t('access.unlimited');
    const time = format.dateAndTime(expires);
    return expires > now ? time : t('access.expired', { time });
  };
  const rate = ({ requests_per_s: count }: ApiToken) =>
    count === null ? t('access.unlimited') : format.number(count);
  return (
    <AccountList<ApiToken>
      kind="tokens"
      path="tokens"
      nameOf={({ name }) => name}
      columns={[
        ...tenantColumn,
        [t('access.role'), ({ role }) => t(`access.role.${role}`)],
        [t('access.regions'), ({ regions }) => <Names all={regions} />],
        [t('access.until'), end],
        [t('access.rate'), rate],
      ]}
      Editor={TokenEditor}
    />
  );
}

function TokenEditor({ onClose, onSaved }: EditorProps<ApiToken>) {
  const { t } = useWords();
  const isOpen = useValue(user)?.user === null;
  const [name, setName] = useState('');
  const [tenant, setTenant] = useState('');
  const [rights, setRights] = useState<Rights>({ role: 'viewer', regions: null });
  const [days, setDays] = useState(USUAL_DAYS);
  const [rate, setRate] = useState('');
  const [created, setCreated] = useState<CreatedToken | null>(null);
  // The dashboard takes no named token, so such an admin could not come back.
  if (isOpen) {
    return (
      <Dialog title={t('access.tokens.new')} onClose={onClose}>
        <p>{t('access.adminFirst')}</p>
      </Dialog>
    );
  }
  if (created) return <Secret created={created} onClose={() => onSaved(created.name)} />;
  const save = async () => {
    const body = {
      name,
      ...(tenant && { tenant }),
      ...inRequest(rights),
      expires: days ? Date.now() + days * DAY_MS : null,
      requests_per_s: rate ? Number(rate) : null,
    };
    setCreated(await call<CreatedToken>('tokens', { method: 'POST', body }));
  };
  const duration = (count: number) => (count ? t('range.days', { count }) : t('access.unlimited'));
  return (
    <FormDialog title={t('access.tokens.new')} onClose={onClose} onSave={save}>
      <NameField form="id" value={name} onChange={setName} />
      <TenantField value={tenant} onChange={setTenant} />
      <RightsFields needsRole value={rights} onChange={setRights} />
      <Select
        label={t('access.lifetime')}
        value={String(days)}
        options={DAYS.map((count) => [String(count), duration(count)])}
        onChange={(count) => setDays(Number(count))}
      />
      <label className="field">
        {t('access.rate')}
        <input
          type="number"
          min={1}
          placeholder={t('access.unlimited')}
          value={rate}
          onChange={({ target }) => setRate(target.value)}
        />
      </label>
    </FormDialog>
  );
}

function Secret({ created, onClose }: { created: CreatedToken; onClose: () => void }) {
  const { t } = useWords();
  const input = useRef<HTMLInputElement>(null);
  const [note, setNote] = useState<'once' | 'copied' | 'notCopied'>('once');
  const select = () => {
    input.current?.focus();
    input.current?.select();
  };
  useEffect(select, []);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(created.token);
      setNote('copied');
    } catch {
      // A page without HTTPS has no clipboard.
      select();
      setNote('notCopied');
    }
  };
  return (
    <Dialog title={created.name} onClose={onClose}>
      <label className="field">
        {t('signIn.token')}
        <input ref={input} readOnly value={created.token} />
      </label>
      <p role="status">{t(`access.token.${note}`)}</p>
      <footer>
        <button type="button" className="primary" onClick={() => void copy()}>
          {t('share.copy')}
        </button>
      </footer>
    </Dialog>
  );
}

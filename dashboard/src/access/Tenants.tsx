// The tenants of the cluster with their regions and limits. A tenant sees only its own usage.

import { useState } from 'react';

import { call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { SavedTenant, Tenant } from '../api/types';
import { user } from '../api/user';
import { useShared } from '../context';
import { ListField } from '../notifications/fields';
import { link, useRoute } from '../route';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { ErrorText, NodeWords } from '../ui/messages';
import { useValue } from '../ui/observable';
import { AccountList, type EditorProps } from './AccountList';
import { Usage } from './Usage';
import { FormDialog, NameField, requireFree } from './fields';

/** Each limit with its text. */
const LIMITS = [
  ['devices', 'tenant.limit.devices'],
  ['users', 'access.users'],
  ['fences', 'page.fences'],
  ['connections', 'tenant.limit.connections'],
  ['publish_rate', 'tenant.limit.publish_rate'],
] as const;

export function Tenants() {
  const { t } = useWords();
  const own = useValue(user)?.tenant;
  const { query } = useRoute();
  const shown = own ?? query.get('usage');
  if (shown) return <TenantDetails key={shown} name={shown} />;
  const usage = ({ name }: Tenant) => (
    <a href={link('access', 'tenants', `usage=${segment(name)}`)}>{t('usage.of', { name })}</a>
  );
  return (
    <AccountList<Tenant>
      kind="tenants"
      path="tenants"
      nameOf={({ name }) => name}
      columns={[
        [t('access.regions'), ({ regions }) => regions.join(', ')],
        [t('tenant.limits'), ({ limits }) => <Limits limits={limits} />],
        [t('access.note'), ({ suspended }) => (suspended ? t('tenant.suspended') : null)],
        [t('usage.title'), usage],
      ]}
      Editor={TenantEditor}
    />
  );
}

function Limits({ limits }: Pick<Tenant, 'limits'>) {
  const { t, format } = useWords();
  const texts = LIMITS.flatMap(([name, text]) => {
    const limit = limits[name];
    return typeof limit === 'number' ? [`${t(text)} ≤ ${format.number(limit)}`] : [];
  });
  return texts.join(' · ') || t('access.unlimited');
}

function TenantDetails({ name }: { name: string }) {
  const { t } = useWords();
  const { data: tenant, error } = useRead({
    queryKey: ['tenant', name],
    queryFn: ({ signal }) => call<Tenant>(`tenants/${segment(name)}`, { signal }),
  });
  return (
    <section aria-label={t('usage.title')}>
      <h2>{t('usage.of', { name })}</h2>
      <ErrorText text={error} />
      {tenant && (
        <dl className="facts">
          <div>
            <dt>{t('access.regions')}</dt>
            <dd>{tenant.regions.join(', ')}</dd>
          </div>
          <div>
            <dt>{t('tenant.limits')}</dt>
            <dd>
              <Limits limits={tenant.limits} />
            </dd>
          </div>
        </dl>
      )}
      <Usage tenant={name} />
    </section>
  );
}

function TenantEditor({ edited, onClose, onSaved }: EditorProps<Tenant>) {
  const { session } = useShared();
  const { t } = useWords();
  const known = useValue(user);
  const [name, setName] = useState(edited?.name ?? '');
  const [regions, setRegions] = useState(edited?.regions ?? []);
  const [limits, setLimits] = useState(edited?.limits ?? {});
  const [suspended, setSuspended] = useState(edited?.suspended ?? false);
  const [warnings, setWarnings] = useState<string[]>([]);
  const shared = useValue(session.fences).filter(
    ({ properties }) => !properties?.regions?.length,
  ).length;
  const save = async () => {
    const path = `tenants/${segment(name)}`;
    if (!edited) await requireFree(path);
    // The first tenant waits for all shards.
    const body = { regions, limits, suspended };
    const saved = await call<SavedTenant>(path, { method: 'PUT', body, timeoutMs: 60_000 });
    if (known) await session.readConfig(known);
    if (saved.warnings.length) setWarnings(saved.warnings);
    else onSaved(name);
  };
  if (warnings.length) {
    return (
      <Dialog title={t('access.saved', { name })} onClose={() => onSaved(name)}>
        <p className="danger">{t('tenant.warning')}</p>
        <NodeWords texts={warnings} />
      </Dialog>
    );
  }
  return (
    <FormDialog title={edited?.name ?? t('access.tenants.new')} onClose={onClose} onSave={save}>
      {!edited && <NameField form="tenant" value={name} onChange={setName} />}
      <ListField
        label={t('access.regions')}
        autoCapitalize="none"
        value={regions}
        onChange={setRegions}
      />
      <small className="quiet">{t('tenant.regions', { name: name || '…' })}</small>
      {shared > 0 && <p className="danger">{t('tenant.sharedFences', { count: shared })}</p>}
      <h3>{t('tenant.limits')}</h3>
      <div className="fields">
        {LIMITS.map(([limit, text]) => (
          <label key={limit} className="field">
            {t(text)}
            <input
              type="number"
              min={0}
              placeholder={t('access.unlimited')}
              value={limits[limit] ?? ''}
              onChange={({ target: { value } }) =>
                setLimits({ ...limits, [limit]: value ? Number(value) : undefined })
              }
            />
          </label>
        ))}
      </div>
      {edited && (
        <label className="check">
          <input
            type="checkbox"
            checked={suspended}
            onChange={({ target }) => setSuspended(target.checked)}
          />{' '}
          {t('tenant.suspend')}
        </label>
      )}
    </FormDialog>
  );
}

// The access rules of the cluster: the topics and the client ids that clients may use.

import { useState } from 'react';

import { Refused, call, segment } from '../api/client';
import type { AccessRule } from '../api/types';
import { Select } from '../notifications/fields';
import { useWords } from '../settings';
import { AccountList, type EditorProps } from './AccountList';
import { TenantField, useTenantColumn } from './TenantField';
import { FormDialog, NameField, Names, requireFree } from './fields';

const EFFECTS = ['allow', 'deny', 'bind'] as const;
type ListName = 'users' | 'clients' | 'publish' | 'subscribe';

export function AccessRules() {
  const { t } = useWords();
  const tenantColumn = useTenantColumn();
  return (
    <AccountList<AccessRule>
      kind="rules"
      path="access-rules"
      nameOf={({ id }) => id}
      columns={[
        ...tenantColumn,
        [t('access.effect'), ({ effect }) => t(`access.effect.${effect ?? 'allow'}`)],
        [t('access.rule.users'), ({ users }) => <Names all={users} />],
        [t('access.rule.clients'), ({ clients }) => <Names all={clients} />],
        [t('access.rule.publish'), ({ publish }) => publish?.join(', ')],
        [t('access.rule.subscribe'), ({ subscribe }) => subscribe?.join(', ')],
      ]}
      Editor={RuleEditor}
    />
  );
}

function RuleEditor({ edited, onClose, onSaved }: EditorProps<AccessRule>) {
  const { t } = useWords();
  const [rule, setRule] = useState<AccessRule>(edited ?? { id: '' });
  // The node has said that this is the first rule, which then needs a confirmation.
  const [isFirst, setFirst] = useState(false);
  const { effect = 'allow', tenant = '' } = rule;
  const id = tenant && !edited ? `${tenant}:${rule.id}` : rule.id;
  const lists: ListName[] =
    effect === 'bind' ? ['users', 'clients'] : ['users', 'clients', 'publish', 'subscribe'];
  const change = (name: ListName, text: string) => {
    const entries = text.split('\n').map((line) => line.trim());
    const list = entries.filter(Boolean);
    setRule({ ...rule, [name]: list.length ? list : undefined });
  };
  const save = async () => {
    const path = `access-rules/${segment(id)}`;
    const body = {
      effect,
      ...(tenant && { tenant }),
      ...Object.fromEntries(lists.map((name) => [name, rule[name]])),
    };
    if (!edited) await requireFree(path);
    try {
      await call(`${path}?deny_others=${isFirst}`, { method: 'PUT', body });
      onSaved(id);
    } catch (problem) {
      if (!(problem instanceof Refused) || problem.field !== 'deny_others') throw problem;
      setFirst(true);
    }
  };
  return (
    <FormDialog title={edited?.id ?? t('access.rules.new')} onClose={onClose} onSave={save}>
      {!edited && (
        <NameField form="id" value={rule.id} onChange={(id) => setRule({ ...rule, id })} />
      )}
      {!edited && (
        <TenantField value={tenant} onChange={(tenant) => setRule({ ...rule, tenant })} />
      )}
      <Select
        label={t('access.effect')}
        value={effect}
        options={EFFECTS.map((one) => [one, t(`access.effect.${one}`)])}
        onChange={(effect) => setRule({ ...rule, effect })}
      />
      <small className="quiet">{t('access.rule.lists')}</small>
      {lists.map((name) => (
        <label key={name} className="field">
          {t(`access.rule.${name}`)}
          <textarea
            rows={2}
            autoCapitalize="none"
            spellCheck={false}
            placeholder={name === 'users' || name === 'clients' ? t('report.all') : undefined}
            defaultValue={rule[name]?.join('\n')}
            onChange={({ target }) => change(name, target.value)}
          />
        </label>
      ))}
      {isFirst && (
        <div className="danger" role="alert">
          <label className="check">
            <input type="checkbox" required autoFocus /> {t('access.firstRule')}
          </label>
        </div>
      )}
    </FormDialog>
  );
}

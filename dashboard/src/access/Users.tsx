// The users of the cluster: devices, and people with a role.

import { useState } from 'react';

import { call, segment } from '../api/client';
import type { ClusterUser } from '../api/types';
import { user } from '../api/user';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import { AccountList, type EditorProps } from './AccountList';
import { TenantField, useTenantColumn } from './TenantField';
import {
  FormDialog,
  NameField,
  Names,
  type Rights,
  RightsFields,
  inRequest,
  requireFree,
} from './fields';

export function Users() {
  const { t } = useWords();
  const tenantColumn = useTenantColumn();
  const note = ({ in_file, imported_hash }: ClusterUser) => {
    if (in_file) return t('access.inFile');
    return imported_hash ? t('access.imported') : null;
  };
  return (
    <AccountList<ClusterUser>
      kind="users"
      path="users"
      nameOf={({ name }) => name}
      columns={[
        ...tenantColumn,
        [t('access.role'), ({ role }) => t(`access.role.${role ?? 'none'}`)],
        [t('access.regions'), ({ role, regions }) => (role ? <Names all={regions} /> : null)],
        [t('access.note'), note],
      ]}
      Editor={UserEditor}
    />
  );
}

function UserEditor({ edited, onClose, onSaved }: EditorProps<ClusterUser>) {
  const { t } = useWords();
  const isOpen = useValue(user)?.user === null;
  const [name, setName] = useState(edited?.name ?? '');
  const formerTenant = edited?.tenant ?? '';
  const [tenant, setTenant] = useState(formerTenant);
  const [password, setPassword] = useState('');
  const [rights, setRights] = useState<Rights>({
    role: edited?.role ?? 'none',
    regions: edited?.regions ?? null,
  });
  const save = async () => {
    const path = `users/${segment(name)}`;
    if (!edited) await requireFree(path);
    const body = {
      ...inRequest(rights),
      ...(password && { password }),
      ...(tenant !== formerTenant && { tenant }),
    };
    await call(path, { method: 'PUT', body });
    onSaved(name);
  };
  return (
    <FormDialog title={edited?.name ?? t('access.users.new')} onClose={onClose} onSave={save}>
      {!edited && <NameField value={name} onChange={setName} />}
      <label className="field">
        {t(edited ? 'access.newPassword' : 'signIn.password')}
        <input
          type="password"
          autoComplete="new-password"
          required={!edited}
          value={password}
          onChange={({ target }) => setPassword(target.value)}
        />
      </label>
      {edited && <small className="quiet">{t('access.newPassword.effect')}</small>}
      <TenantField value={tenant} onChange={setTenant} />
      <RightsFields value={rights} onChange={setRights} />
      {isOpen && rights.role !== 'none' && <p className="danger">{t('access.firstRole')}</p>}
    </FormDialog>
  );
}

// The users of the cluster: devices, and people with a role.

import { useState } from 'react';

import { call, segment } from '../api/client';
import type { ClusterUser, Schemas } from '../api/types';
import { user } from '../api/user';
import { FileImport } from '../files/FileImport';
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

type ImportedUsers = Schemas['ImportedUsers'];

/** For a user with a role. The API only warns of a shorter password. */
const PASSWORD_CHARS_MIN = 8;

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
      Import={UserImport}
    />
  );
}

function UserImport({ onDone }: { onDone: (result: string) => void }) {
  const { t } = useWords();
  const isOpen = useValue(user)?.user === null;
  const [tenant, setTenant] = useState('');
  const labels = {
    user: t('signIn.user'),
    password: t('signIn.password'),
    password_hash: t('access.hash'),
    role: t('access.role'),
    regions: t('access.regions'),
  };
  const summary = ({ users }: ImportedUsers) => t('file.counts', users);
  return (
    <FileImport<ImportedUsers>
      path="users"
      {...{ labels, tenant, summary }}
      onDone={(result) => onDone(`${t('table.imported')} ${summary(result)}`)}
    >
      <p className="quiet">
        {t('access.import')} {isOpen && t('access.firstRole')}
      </p>
      <TenantField value={tenant} onChange={setTenant} />
    </FileImport>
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
          minLength={rights.role === 'none' ? undefined : PASSWORD_CHARS_MIN}
          value={password}
          onChange={({ target }) => setPassword(target.value)}
        />
      </label>
      {rights.role !== 'none' && (
        <small className="quiet">{t('access.passwordLength', { count: PASSWORD_CHARS_MIN })}</small>
      )}
      {edited && <small className="quiet">{t('access.newPassword.effect')}</small>}
      <TenantField value={tenant} onChange={setTenant} />
      <RightsFields value={rights} onChange={setRights} />
      {isOpen && rights.role !== 'none' && <p className="danger">{t('access.firstRole')}</p>}
    </FormDialog>
  );
}

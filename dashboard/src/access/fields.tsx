// The parts that the forms of users, rules and tokens share.

import { type ReactNode, useState } from 'react';

import { Refused, call } from '../api/client';
import { ROLES, type Role } from '../api/user';
import { ListField, Select } from '../notifications/fields';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { NodeWords, messageOf } from '../ui/messages';

interface FormProps {
  title: string;
  onClose: () => void;
  onSave: () => Promise<void>;
  children: ReactNode;
}

export function FormDialog({ title, onClose, onSave, children }: FormProps) {
  const { t } = useWords();
  const [problem, setProblem] = useState<unknown>(null);
  const [isBusy, setBusy] = useState(false);
  const save = () => {
    if (isBusy) return;
    setBusy(true);
    setProblem(null);
    void onSave()
      .catch(setProblem)
      .then(() => setBusy(false));
  };
  return (
    <Dialog title={title} onClose={onClose}>
      <form
        className="saved-form"
        onSubmit={(event) => {
          event.preventDefault();
          save();
        }}
      >
        {children}
        <footer>
          {problem instanceof NameTaken ? (
            <p className="error" role="alert">
              {t('access.taken')}
            </p>
          ) : (
            problem !== null && (
              <p className="error" role="alert">
                {t('access.failed')}
                <NodeWords texts={[messageOf(problem)]} />
              </p>
            )
          )}
          <button type="button" onClick={onClose}>
            {t('cancel')}
          </button>
          <button type="submit" className="primary">
            {t('fence.save')}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}

class NameTaken extends Error {}

/** Fails if there is something at `path`, which a new entry would replace. */
export async function requireFree(path: string): Promise<void> {
  try {
    await call(path);
  } catch (problem) {
    if (problem instanceof Refused && problem.status === 404) return;
    throw problem;
  }
  throw new NameTaken();
}

const NAME_FORMS = {
  id: { pattern: '[A-Za-z0-9][A-Za-z0-9._\\-]*', text: 'access.id' },
  tenant: { pattern: '[a-z0-9][a-z0-9\\-]{0,31}', text: 'tenant.name' },
} as const;

interface NameProps {
  value: string;
  onChange: (name: string) => void;
  /** Limits the characters. */
  form?: keyof typeof NAME_FORMS;
}

export function NameField({ value, onChange, form }: NameProps) {
  const { t } = useWords();
  return (
    <label className="field">
      {t('rule.name')}
      <input
        required
        autoComplete="off"
        autoCapitalize="none"
        pattern={form && NAME_FORMS[form].pattern}
        title={form && t(NAME_FORMS[form].text)}
        value={value}
        onChange={({ target }) => onChange(target.value)}
      />
    </label>
  );
}

export interface Rights {
  role: Role | 'none';
  /** Null for all. An empty list, which only the API can set, stays until the field is edited. */
  regions: string[] | null;
}

/** The members of a request for these rights. */
export const inRequest = ({ role, regions }: Rights) =>
  role === 'none' || role === 'admin' ? { role } : { role, regions };

interface RightsProps {
  value: Rights;
  onChange: (rights: Rights) => void;
  needsRole?: boolean;
}

export function RightsFields({ value, onChange, needsRole }: RightsProps) {
  const { t } = useWords();
  const roles: readonly Rights['role'][] = needsRole ? ROLES : ['none', ...ROLES];
  return (
    <>
      <Select
        label={t('access.role')}
        value={value.role}
        options={roles.map((role) => [role, t(`access.role.${role}`)])}
        onChange={(role) => onChange({ ...value, role })}
      />
      {'regions' in inRequest(value) && (
        <ListField
          label={t('rule.regions')}
          placeholder={value.regions ? '–' : t('report.all')}
          autoCapitalize="none"
          value={value.regions ?? []}
          onChange={(regions) => onChange({ ...value, regions: regions.length ? regions : null })}
        />
      )}
    </>
  );
}

/** Names in a cell. Without a list, all. */
export function Names({ all }: { all: string[] | null | undefined }) {
  const { t } = useWords();
  return all ? all.join(', ') || '–' : t('report.all');
}

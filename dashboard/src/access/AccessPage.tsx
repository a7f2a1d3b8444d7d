// The users, the access rules, the tokens and the tenants of the cluster, for its admins. An admin
// of a tenant sees those of that tenant, and its usage.

import type { ReactNode } from 'react';

import { user } from '../api/user';
import { go, link, useRoute } from '../route';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import { AccessRules } from './AccessRules';
import { Tenants } from './Tenants';
import { Tokens } from './Tokens';
import { Users } from './Users';

const PARTS = ['users', 'rules', 'tokens', 'tenants'] as const;
const LISTS: Record<(typeof PARTS)[number], () => ReactNode> = {
  users: Users,
  rules: AccessRules,
  tokens: Tokens,
  tenants: Tenants,
};

export function AccessPage() {
  const { t } = useWords();
  const { item } = useRoute();
  const isTenant = Boolean(useValue(user)?.tenant);
  const part = PARTS.find((one) => one === item) ?? 'users';
  const List = LISTS[part];
  return (
    <div className="wide access">
      <h1>{t('page.access')}</h1>
      <div className="chips" role="group" aria-label={t('page.access')}>
        {PARTS.map((one) => (
          <button
            key={one}
            type="button"
            className="chip"
            aria-pressed={one === part}
            onClick={() => go(link('access', one))}
          >
            {t(one === 'tenants' && isTenant ? 'usage.title' : `access.${one}`)}
          </button>
        ))}
      </div>
      <List />
    </div>
  );
}

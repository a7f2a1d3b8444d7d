// The users, the access rules and the tokens of the cluster, for its admins.

import type { ReactNode } from 'react';

import { go, link, useRoute } from '../route';
import { useWords } from '../settings';
import { AccessRules } from './AccessRules';
import { Tokens } from './Tokens';
import { Users } from './Users';

const PARTS = ['users', 'rules', 'tokens'] as const;
const LISTS: Record<(typeof PARTS)[number], () => ReactNode> = {
  users: Users,
  rules: AccessRules,
  tokens: Tokens,
};

export function AccessPage() {
  const { t } = useWords();
  const { item } = useRoute();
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
            {t(`access.${one}`)}
          </button>
        ))}
      </div>
      <List />
    </div>
  );
}

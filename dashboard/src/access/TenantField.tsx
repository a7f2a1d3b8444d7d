// The tenant of a user, a rule or a token. Only the provider sees it, and only if it has tenants.

import { type ReactNode } from 'react';

import { list } from '../api/client';
import { useRead } from '../api/queries';
import type { Tenant } from '../api/types';
import { useShared } from '../context';
import { Select } from '../notifications/fields';
import { useWords } from '../settings';
import { ErrorText } from '../ui/messages';
import { useValue } from '../ui/observable';

const useHasTenants = () => useValue(useShared().session.config)?.dashboard.tenants === true;

/** The column for a list, or none. */
export function useTenantColumn(): [string, (row: { tenant?: string }) => ReactNode][] {
  const { t } = useWords();
  return useHasTenants() ? [[t('tenant'), ({ tenant }) => tenant]] : [];
}

interface Props {
  /** Empty for the provider. */
  value: string;
  onChange: (tenant: string) => void;
}

export function TenantField(props: Props) {
  return useHasTenants() ? <TenantChoice {...props} /> : null;
}

function TenantChoice({ value, onChange }: Props) {
  const { t } = useWords();
  const { data: all = [], error } = useRead({
    queryKey: ['tenants'],
    queryFn: async ({ signal }) => (await list<Tenant>('tenants', { signal })).data,
  });
  const names = all.map(({ name }) => [name, name] as const);
  return (
    <>
      <Select
        label={t('tenant')}
        value={value}
        options={[['', t('tenant.none')], ...names]}
        onChange={onChange}
      />
      <ErrorText text={error} />
    </>
  );
}

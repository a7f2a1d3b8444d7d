// The vehicles that have an open critical alert.

import { useMemo } from 'react';

import type { Alert } from '../api/types';
import { useShared } from '../context';
import { useValue } from '../ui/observable';
import { keyOf } from './vehicle';

/** The open critical alerts by the keys of their vehicles, the newest first. */
export function useCritical(): ReadonlyMap<string, Alert[]> {
  const { session } = useShared();
  const alerts = useValue(session.critical);
  const { keyForm } = session.fleet;
  return useMemo(() => {
    const byKey = new Map<string, Alert[]>();
    for (const alert of alerts) {
      const key = keyOf(alert, keyForm);
      byKey.set(key, [...(byKey.get(key) ?? []), alert]);
    }
    return byKey;
  }, [alerts, keyForm]);
}

// Effects of a change of fences on the vehicles, requested before the change is made.
//
// draft or file ─► dry run of the API ─► **trial** ─► words, or the place of a mistake

import { Refused, call } from '../api/client';
import type { Fence, FencesPut, Trial } from '../api/types';
import type { Fleet } from '../fleet/fleet';
import type { Translate } from '../i18n/text';
import { type Mistake, locate } from './mistake';

const NAMES_MAX = 6;

export interface Outcome {
  trial: Trial | null;
  warnings: string[];
  mistake: Mistake | null;
  count: number;
}

export interface Put {
  body: string | Blob;
  fences: Fence[];
  idProperty?: string;
  /** Whether fences that the body lacks are removed. */
  replacesAll?: boolean;
}

export const bodyOf = (fence: Fence): Put => ({
  body: JSON.stringify({ type: 'FeatureCollection', features: [fence] }),
  fences: [fence],
});

/** Puts fences, or only asks what that would change. A mistake is a result, and no failure. */
export async function put(wanted: Put, isDry: boolean, signal?: AbortSignal): Promise<Outcome> {
  const query = new URLSearchParams();
  if (isDry) query.set('dry_run', 'true');
  if (wanted.idProperty) query.set('id_property', wanted.idProperty);
  const method = wanted.replacesAll ? 'PUT' : 'POST';
  try {
    const path = `fences${query.size ? `?${query}` : ''}`;
    const answer = await call<FencesPut>(path, {
      method,
      body: wanted.body,
      signal,
      timeoutMs: 60_000,
    });
    const { dry_run = null, warnings = [], fences = 0 } = answer;
    return { trial: dry_run, warnings, mistake: null, count: fences };
  } catch (error) {
    if (!(error instanceof Refused) || error.status >= 500) throw error;
    const mistake = locate(error.message, error.field, wanted.fences);
    return { trial: null, warnings: [], mistake, count: 0 };
  }
}

/** The vehicles that would enter or leave a fence, as sentences. */
export function trialWords(
  { affected, devices }: Trial,
  t: Translate,
  nameOf: Fleet['nameOf'],
): string[] {
  if (!affected) return [t('trial.nothing')];
  const named = (key: 'enters' | 'leaves') => devices.filter((device) => device[key].length);
  const words = (['enters', 'leaves'] as const).flatMap((key) => {
    const found = named(key);
    if (!found.length) return [];
    const names = found.slice(0, NAMES_MAX).map(nameOf).join(', ');
    return [
      t(`trial.${key}`, {
        count: found.length,
        names: found.length > NAMES_MAX ? `${names}, …` : names,
      }),
    ];
  });
  return affected > devices.length ? [...words, t('trial.more', { count: affected })] : words;
}

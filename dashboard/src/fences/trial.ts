// Effects of a change of fences on the vehicles, requested before the change is made.
//
// draft or file ─► dry run of the API ─► **trial** ─► words, or the place of a mistake

import { Refused, call, download, segment } from '../api/client';
import type { Fence, FencesPut, Trial } from '../api/types';
import type { Fleet } from '../fleet/fleet';
import type { Translate } from '../i18n/text';
import { idOf } from './draft';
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

/** The texts and the numbers of JSON. */
const TOKENS = /"(?:[^"\\]|\\.)*"|-?\d[\d.e+-]*/gi;
const isLong = (token: string) => Math.abs(Number(token)) > Number.MAX_SAFE_INTEGER;

/** The body for a stored fence. JavaScript rounds long numbers, so they get their digits back. */
export async function exactBodyOf(fence: Fence): Promise<Put> {
  const wanted = bodyOf(fence);
  const body = wanted.body as string;
  if (!body.match(TOKENS)!.some(isLong)) return wanted;
  const stored = await (await download(`fences/${segment(idOf(fence))}`)).text();
  const exact = stored.match(TOKENS)!.filter(isLong);
  const restore = (token: string) => {
    const at = exact.findIndex((one) => Number(one) === Number(token));
    return at < 0 ? token : exact.splice(at, 1)[0]!;
  };
  return { ...wanted, body: body.replace(TOKENS, restore) };
}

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

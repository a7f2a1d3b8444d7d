// The shards that the vehicles and the alerts on the page lack, because no replica answers.

import { Observable } from '../ui/observable';

/** The page asks for these lists again and again, so their last answers tell the present state. */
const POLLED = /^\/api\/v1\/(devices|alerts)\?/;
const byList = new Map<string, string[]>();

/** Their names, with commas; empty if none is missing. */
export const missingShards = new Observable('');

export function noteMissingShards(url: string, headers: Headers): void {
  const list = POLLED.exec(url)?.[1];
  if (!list) return;
  byList.set(list, headers.get('Meridian-Missing-Shards')?.split(', ') ?? []);
  missingShards.set([...new Set([...byList.values()].flat())].join(', '));
}

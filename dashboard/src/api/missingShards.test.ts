import { expect, test } from 'vitest';

import { missingShards, noteMissingShards } from './missingShards';

test('a shard is missing until each list has been read with it', () => {
  const lacking = new Headers({ 'Meridian-Missing-Shards': 'hel, oulu' });
  noteMissingShards('/api/v1/devices?limit=1', lacking);
  noteMissingShards('/api/v1/alerts?limit=1', lacking);
  noteMissingShards('/api/v1/alerts?limit=1', new Headers());
  noteMissingShards('/api/v1/devices/van', new Headers());
  expect(missingShards.get()).toBe('hel, oulu');
  noteMissingShards('/api/v1/devices?limit=1', new Headers());
  expect(missingShards.get()).toBe('');
});

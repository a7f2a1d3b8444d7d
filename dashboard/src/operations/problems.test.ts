import { describe, expect, it } from 'vitest';

import type { Node, Shard, Sink } from '../api/types';
import { formatter } from '../i18n/format';
import { translator } from '../i18n/text';
import { type Cluster, problems } from './problems';

const t = translator('en');
const find = (cluster: Partial<Cluster>) =>
  problems(
    { nodes: [], shards: [], sinks: [], warnings: [], ...cluster },
    t,
    formatter('en', 'metric', t),
  );

const node = (id: number, more: Partial<Node> = {}): Node => ({ id, up: true, ...more });
const shard = (name: string, more: Partial<Shard> = {}): Shard => ({
  shard: name,
  leader: 1,
  applied_index: 1,
  events_first: 0,
  events_next: 0,
  devices: 0,
  retained: 0,
  sessions: 0,
  fences_revision: 0,
  voters: { 1: 'a', 2: 'b', 3: 'c' },
  learners: {},
  joint: false,
  under_replicated: false,
  replication: 3,
  settled: true,
  placed_voters: [],
  placed_leader: null,
  ...more,
});
const sink = (more: Partial<Sink>): Sink => ({
  name: 'lake',
  type: 'kafka',
  state: 'running',
  lag_events: 0,
  lag_seconds: 0,
  written: 0,
  failed: 0,
  dead_letters: 0,
  missed: 0,
  ...more,
});

it('a lasting problem of a ready node is shown with its next step', () => {
  const problem = { code: 'file_refused', reason: 'users.toml is empty', next_step: 'correct it' };
  expect(find({ nodes: [node(2, { problems: [problem] })] })).toMatchObject([
    { severity: 'risk', what: 'Node 2 has a problem: users.toml is empty', next: 'correct it' },
  ]);
});

it('a healthy cluster has no problems', () => {
  expect(find({ nodes: [node(1), node(2)], shards: [shard('hel')], sinks: [sink({})] })).toEqual(
    [],
  );
});

describe('a node that does not answer', () => {
  it('stops nothing while every shard has a leader', () => {
    const [found] = find({ nodes: [node(2, { up: false })], shards: [shard('hel')] });
    expect(found?.severity).toBe('risk');
    expect(found?.what).toContain('All shards are still available');
  });

  it('stops the shards with a second one, and is not to be given up then', () => {
    const nodes = [node(1), node(2, { up: false }), node(3, { up: false })];
    const found = find({ nodes, shards: [shard('hel')] });
    expect(found.map(({ id, severity }) => [id, severity])).toEqual([
      ['no leader', 'stopped'],
      ['down 2', 'stopped'],
      ['down 3', 'stopped'],
    ]);
    expect(JSON.stringify(found)).not.toMatch(/still available|give it up/);
  });

  it('is the worst problem if a shard has no leader, beside that shard', () => {
    const found = find({
      nodes: [
        node(3, {
          disk: { level: 'ample', free_bytes: 0, min_free_bytes: 0, slow: true, flush_ms: 499.7 },
        }),
        node(2, { up: false }),
      ],
      shards: [shard('hel', { leader: null })],
    });
    expect(found.map(({ severity }) => severity)).toEqual(['stopped', 'stopped', 'risk']);
    expect(found[0]?.what).toContain('hel');
    expect(found[2]?.what).toContain('500 ms');
  });

  it('is not to be given up if a certificate keeps it out', () => {
    const unreachable = {
      code: 'certificate_expired',
      reason: 'expired',
      next_step: 'replace the file',
    };
    const [found] = find({ nodes: [node(2, { up: false, unreachable })] });
    expect(found?.next).toBe('replace the file');
  });
});

it('a drained node and a paused sink can be undone at once', () => {
  const not_ready = {
    code: 'draining',
    reason: 'draining',
    next_step: 'run `meridian cluster undrain`',
  };
  const found = find({
    nodes: [node(2, { not_ready })],
    sinks: [sink({ state: 'paused', lag_events: 7 })],
  });
  expect(found.map(({ remedy }) => remedy)).toEqual([
    { do: 'undrain', node: 2 },
    { do: 'resume', sink: 'lake' },
  ]);
  expect(found[1]?.what).toContain('7 events');
});

it('a sink that waits for the second region does not blame its destination', () => {
  const last_error = 'the next events of hel wait';
  const waits = sink({ state: 'retrying', last_error, waits_for_standby: true });
  const fails = sink({ name: 'history', state: 'retrying', last_error: 'connection refused' });
  const [first, second] = find({ sinks: [waits, fails] });
  expect(first?.what).toBe('The sink lake waits, because no node of the second region answers');
  expect(first?.next).toContain('repair the network');
  expect(first?.remedy).toBeUndefined();
  expect(second?.what).toContain('The destination of the sink history refuses');
  expect(second?.next).toBe('connection refused');
});

it('the error of a blocked sink is its next step', () => {
  const [found] = find({
    sinks: [sink({ state: 'blocked', last_error: 'column speed is missing' })],
  });
  expect([found?.severity, found?.next]).toEqual(['stopped', 'column speed is missing']);
});

// Problems of the cluster, the worst first, each with the next step.
//
// nodes, shards, sinks ─► **problems** ─► page. `meridian cluster status` reports the same ones.

import type { Config, Node, Shard, Sink } from '../api/types';
import type { Format } from '../i18n/format';
import type { Translate } from '../i18n/text';

/** stopped: something does not work now. risk: the next failure would stop something. */
export type Severity = 'stopped' | 'risk' | 'notice';

/** Something that the page can do about a problem. */
export type Remedy = { do: 'undrain'; node: number } | { do: 'resume' | 'test'; sink: string };

export interface Problem {
  severity: Severity;
  /** Unique, and the same while the problem lasts. */
  id: string;
  what: string;
  next: string;
  remedy?: Remedy;
}

export interface Cluster {
  nodes: Node[];
  shards: Shard[];
  sinks: Sink[];
  warnings: Config['warnings'];
}

const SEVERITIES: Severity[] = ['stopped', 'risk', 'notice'];
/** A sink that is behind by more than this has a problem, seconds. */
const LAG_MAX_S = 60;

export function problems(cluster: Cluster, t: Translate, format: Format): Problem[] {
  const found = [
    ...shardProblems(cluster, t),
    ...cluster.nodes.flatMap((node) => nodeProblems(node, cluster, t)),
    ...cluster.nodes.flatMap((node) => diskProblems(node, t, format)),
    ...cluster.sinks.flatMap((sink) => sinkProblems(sink, t, format)),
    ...cluster.nodes.flatMap((node) => settingsProblems(node, t)),
    ...cluster.warnings.map(({ key, detail }): Problem => ({
      severity: 'notice',
      id: `config ${key}`,
      what: t('problem.unsafe', { key }),
      next: detail,
    })),
  ];
  return found.sort((a, b) => SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity));
}

/** Whether half of the voters are down. The node that was asked may still name the last leader. */
function lacksMajority(shard: Shard, nodes: Node[]): boolean {
  const down = nodes.filter((node) => !node.up && node.id in shard.voters).length;
  return down > 0 && 2 * down >= Object.keys(shard.voters).length;
}

function shardProblems({ nodes, shards }: Cluster, t: Translate): Problem[] {
  const named = (is: (shard: Shard) => boolean) =>
    shards
      .filter(is)
      .map((shard) => shard.shard)
      .join(', ');
  const found: Problem[] = [];
  const leaderless = named((shard) => shard.leader === null || lacksMajority(shard, nodes));
  if (leaderless) {
    const what = t('problem.noLeader', { shards: leaderless });
    found.push({ severity: 'stopped', id: 'no leader', what, next: t('problem.noLeader.next') });
  }
  const few = shards.filter((shard) => shard.under_replicated);
  if (few.length) {
    const staying = nodes.filter((node) => !node.leaving).length;
    const { replication } = few[0]!;
    const [have, names] = [
      Object.keys(few[0]!.voters).length,
      few.map((shard) => shard.shard).join(', '),
    ];
    const next =
      staying < replication ? t('problem.fewReplicas.add') : t('problem.fewReplicas.wait');
    const what = t('problem.fewReplicas', { have, wanted: replication, shards: names });
    found.push({ severity: 'risk', id: 'few replicas', what, next });
  }
  const changing = named((shard) => shard.joint);
  if (changing) {
    const what = t('problem.joint', { shards: changing });
    found.push({ severity: 'notice', id: 'joint', what, next: t('problem.joint.next') });
  }
  return found;
}

function nodeProblems(node: Node, { nodes, shards }: Cluster, t: Translate): Problem[] {
  const named = { node: node.id };
  if (!node.up) {
    const hasMajority = !shards.some((shard) => lacksMajority(shard, nodes));
    const isServed =
      hasMajority && shards.length > 0 && shards.every((shard) => shard.leader !== null);
    const { code, reason, next_step } = node.unreachable ?? {};
    const mayBeLost = code === undefined || code === 'not_running' || code === 'silent';
    return [
      {
        severity: isServed ? 'risk' : 'stopped',
        id: `down ${node.id}`,
        what: `${t('problem.down', named)}${reason ? ` (${reason})` : ''}${isServed ? ` ${t('problem.down.served')}` : ''}`,
        next:
          (next_step ?? t('problem.down.next')) +
          (mayBeLost && hasMajority ? `. ${t('problem.down.lost', named)}` : ''),
      },
    ];
  }
  const found: Problem[] = [];
  // A node that stands by for another region is as it should be.
  if (node.not_ready && node.not_ready.code !== 'standby') {
    const { code, reason, next_step } = node.not_ready;
    const isWanted = code === 'draining' || code === 'leaving';
    found.push({
      severity: isWanted ? 'notice' : 'stopped',
      id: `not ready ${node.id}`,
      what:
        code === 'draining'
          ? t('problem.draining', named)
          : t('problem.notReady', { ...named, reason }),
      next: code === 'draining' ? t('problem.draining.next') : next_step,
      ...(code === 'draining' && { remedy: { do: 'undrain', node: node.id } }),
    });
  }
  for (const [at, { code, reason, next_step }] of (node.problems ?? []).entries()) {
    const what = t('problem.node', { ...named, reason });
    found.push({ severity: 'risk', id: `${code} ${node.id} ${at}`, what, next: next_step });
  }
  for (const { listener, warning } of node.certificates ?? []) {
    if (!warning) continue;
    const what = t('problem.certificate', { ...named, listener });
    found.push({ severity: 'risk', id: `certificate ${node.id} ${listener}`, what, next: warning });
  }
  return found;
}

function diskProblems(node: Node, t: Translate, format: Format): Problem[] {
  const { disk } = node;
  if (!disk) return [];
  const found: Problem[] = [];
  const isTold = node.not_ready?.code === 'disk_full';
  if (disk.level !== 'ample' && !isTold) {
    const sizes = {
      free: format.bytes(disk.free_bytes),
      wanted: format.bytes(disk.min_free_bytes),
    };
    found.push({
      severity: disk.level === 'exhausted' ? 'stopped' : 'risk',
      id: `disk ${node.id}`,
      what: t('problem.disk', { node: node.id, ...sizes }),
      next: t('problem.disk.next'),
    });
  }
  if (disk.slow) {
    const what = t('problem.slowDisk', { node: node.id, ms: Math.round(disk.flush_ms ?? 0) });
    found.push({
      severity: 'risk',
      id: `slow disk ${node.id}`,
      what,
      next: t('problem.slowDisk.next'),
    });
  }
  return found;
}

function sinkProblems(sink: Sink, t: Translate, format: Format): Problem[] {
  const named = { sink: sink.name };
  const said = sink.last_error ?? sink.notice ?? '';
  const found: Problem[] = [];
  const remedy: Remedy = { do: 'test', sink: sink.name };
  if (sink.state === 'blocked') {
    const next = said || t('problem.sink.see');
    found.push({
      severity: 'stopped',
      id: `sink ${sink.name}`,
      what: t('problem.blocked', named),
      next,
      remedy,
    });
  } else if (sink.state === 'retrying' && sink.waits_for_standby) {
    // No remedy: a test of the destination would find no fault.
    found.push({
      severity: 'risk',
      id: `sink ${sink.name}`,
      what: t('problem.waitsForStandby', named),
      next: t('problem.waitsForStandby.next'),
    });
  } else if (sink.state === 'retrying') {
    const next = said || t('problem.sink.see');
    found.push({
      severity: 'risk',
      id: `sink ${sink.name}`,
      what: t('problem.retrying', named),
      next,
      remedy,
    });
  } else if (sink.state === 'paused') {
    found.push({
      severity: 'notice',
      id: `sink ${sink.name}`,
      what: t('problem.paused', { ...named, events: sink.lag_events }),
      next: t('problem.paused.next'),
      remedy: { do: 'resume', sink: sink.name },
    });
  } else if (sink.lag_seconds > LAG_MAX_S) {
    const behind = format.duration(sink.lag_seconds * 1000);
    const what = t('problem.lag', { ...named, behind });
    found.push({ severity: 'risk', id: `lag ${sink.name}`, what, next: t('problem.lag.next') });
  }
  if (sink.missed > 0) {
    const what = t('problem.missed', { ...named, events: sink.missed });
    found.push({
      severity: 'notice',
      id: `missed ${sink.name}`,
      what,
      next: t('problem.missed.next'),
    });
  }
  return found;
}

function settingsProblems(node: Node, t: Translate): Problem[] {
  const found: Problem[] = [];
  for (const [key, values] of [
    ['problem.lacksRegions', node.regions_not_configured],
    ['problem.hasRegions', node.regions_only_configured],
    ['problem.settingsDiffer', node.settings_differ],
    ['problem.settingsUnusable', node.settings_unusable],
  ] as const) {
    if (!values?.length) continue;
    const what = t(key, { node: node.id, names: values.join(', ') });
    found.push({ severity: 'notice', id: `${key} ${node.id}`, what, next: t(`${key}.next`) });
  }
  return found;
}

// Consequences of an operation, computed beforehand from the present state of the cluster.
//
// nodes, shards, sinks ─► **consequences** ─► question ─► API

import type { Node, Shard, Sink } from '../api/types';
import type { Format } from '../i18n/format';
import type { Key, Translate } from '../i18n/text';

export interface Question {
  title: string;
  /** The consequences, in the order in which they happen. */
  effects: string[];
  /** What could go wrong; with any, the operation is not what a click should start lightly. */
  dangers: string[];
  /** The text of the button. */
  go: string;
  /** The call that carries it out. */
  call: { method: 'POST' | 'DELETE'; path: string };
}

export interface State {
  nodes: Node[];
  shards: Shard[];
}

export type NodeChange = 'drain' | 'undrain' | 'leave' | 'evict';

/** Nodes other than `id` that may lead: they answer, and are neither drained nor leaving. */
const able = ({ nodes }: State, id: number) =>
  nodes.filter((node) => node.id !== id && node.up && !node.draining && !node.leaving);

const ledBy = ({ shards }: State, id: number) =>
  shards.filter((shard) => shard.leader === id).map((shard) => shard.shard);

/** Shards without a majority of voters if node `id` stopped, too. */
export function withoutMajority({ nodes, shards }: State, id: number): string[] {
  const isUp = (voter: string) =>
    nodes.some((node) => String(node.id) === voter && node.up && node.id !== id);
  const isLost = ({ voters }: Shard) => {
    const all = Object.keys(voters);
    return all.includes(String(id)) && all.filter(isUp).length <= all.length / 2;
  };
  return shards.filter(isLost).map((shard) => shard.shard);
}

export function ofNode(change: NodeChange, node: Node, state: State, t: Translate): Question {
  const named = { node: node.id, clients: node.connections ?? 0 };
  const leads = ledBy(state, node.id);
  const others = able(state, node.id);
  const effects: string[] = [];
  const dangers: string[] = [];
  if (change === 'drain' || change === 'leave') {
    const to = others.map(({ id }) => id).join(', ');
    if (!leads.length) effects.push(t('ask.leadsNothing', named));
    else if (others.length)
      effects.push(t('ask.handsOver', { ...named, shards: leads.join(', '), to }));
    else dangers.push(t('ask.noOtherLeader', { shards: leads.join(', ') }));
    const lost = withoutMajority(state, node.id);
    if (lost.length) dangers.push(t('ask.noMajority', { ...named, shards: lost.join(', ') }));
  }
  if (change === 'leave' || change === 'evict') {
    const left = state.nodes.filter((other) => other.id !== node.id && !other.leaving).length;
    const wanted = state.shards[0]?.replication ?? 1;
    if (left < wanted) dangers.push(t('ask.fewerCopies', { left, wanted }));
  }
  const texts: Record<NodeChange, Key[]> = {
    drain: ['ask.drain.clients', 'ask.drain.undo'],
    undrain: ['ask.undrain.leads'],
    leave: ['ask.leave.copies', 'ask.leave.clients', 'ask.leave.number'],
    evict: ['ask.evict.data', 'ask.leave.number'],
  };
  effects.push(...texts[change].map((key) => t(key, named)));
  return {
    title: t(`ask.${change}`, named),
    effects,
    dangers,
    go: t(`do.${change}`),
    call: { method: 'POST', path: `nodes/${node.id}/${change}` },
  };
}

/** Makes `to` the leader of a shard. */
export function ofTransfer(shard: Shard, to: number, t: Translate): Question {
  const named = { shard: shard.shard, to, from: shard.leader ?? '–' };
  return {
    title: t('ask.transfer', named),
    effects: [t('ask.transfer.pause', named), t('ask.placed', named)],
    dangers: [],
    go: t('do.transfer'),
    call: { method: 'POST', path: `shards/${encodeURIComponent(shard.shard)}/transfer/${to}` },
  };
}

/** Lets `to` vote for a shard instead of `from`. */
export function ofMove(
  shard: Shard,
  from: number,
  to: number,
  state: State,
  t: Translate,
): Question {
  const named = { shard: shard.shard, from, to };
  const isDown = state.nodes.some((node) => node.id === to && !node.up);
  const effects = [t('ask.move.copy', named)];
  if (shard.leader === from) effects.push(t('ask.move.leader', named));
  return {
    title: t('ask.move', named),
    effects: [...effects, t('ask.placed', named)],
    dangers: isDown ? [t('ask.move.down', named)] : [],
    go: t('do.move'),
    call: { method: 'POST', path: `shards/${encodeURIComponent(shard.shard)}/move/${from}/${to}` },
  };
}

export function ofRebalance({ shards }: State, t: Translate): Question {
  const isPlaced = (shard: Shard) => shard.placed_leader !== null || shard.placed_voters.length > 0;
  const placed = shards.filter(isPlaced).map((shard) => shard.shard);
  const names = placed.join(', ');
  return {
    title: t('ask.rebalance'),
    effects: [names ? t('ask.rebalance.placed', { shards: names }) : t('ask.rebalance.nothing')],
    dangers: [],
    go: t('do.rebalance'),
    call: { method: 'POST', path: 'cluster/rebalance' },
  };
}

export function ofPause(sink: Sink, node: number, t: Translate): Question {
  const named = { sink: sink.name, node };
  return {
    title: t('ask.pause', named),
    effects: [t('ask.pause.wait', named), t('ask.pause.node', named)],
    dangers: [t('ask.pause.limit')],
    go: t('do.pause'),
    call: { method: 'POST', path: `sinks/${encodeURIComponent(sink.name)}/pause` },
  };
}

/** Disconnects a client; `withSession` ends what the broker keeps for it, too. */
export function ofKick(id: string, withSession: boolean, t: Translate): Question {
  const named = { client: id };
  const path = `clients/${encodeURIComponent(id)}`;
  return {
    title: withSession ? t('ask.endSession', named) : t('ask.kick', named),
    effects: [withSession ? t('ask.endSession.free') : t('ask.kick.return')],
    dangers: withSession ? [t('ask.endSession.queue')] : [],
    go: withSession ? t('do.endSession') : t('do.kick'),
    call: { method: 'DELETE', path: withSession ? `${path}?end_session=true` : path },
  };
}

/** Removes a fence; `inside` are the names of the vehicles in it. */
export function ofFenceRemoval(
  id: string,
  name: string,
  inside: string[],
  t: Translate,
  format: Format,
): Question {
  const sorted = [...inside].sort(new Intl.Collator(undefined, { numeric: true }).compare);
  const named = { fence: name, count: inside.length, names: sorted.slice(0, 5).join(', ') };
  const more =
    inside.length > 5 ? ` ${t('ask.andMore', { more: format.number(inside.length - 5) })}` : '';
  return {
    title: t('ask.removeFence', named),
    effects: [
      inside.length ? t('ask.removeFence.inside', named) + more : t('ask.removeFence.empty'),
    ],
    dangers: [],
    go: t('do.removeFence'),
    call: { method: 'DELETE', path: `fences/${encodeURIComponent(id)}` },
  };
}

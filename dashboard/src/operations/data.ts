// The state of the cluster, read while the page of operations is open, and samples of the metrics,
// which go on in the background so that the charts have a past.

import { call, metrics, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { Client, ClusterLoad, ClusterProblem, Node, Page, Shard, Sink } from '../api/types';
import { user } from '../api/user';
import type { Translate } from '../i18n/text';
import { Observable } from '../ui/observable';
import { mostBehindFirst } from './lag';
import { type Sample, append, parseMetrics } from './rates';

const READ_MS = 3000;
const SAMPLE_MS = 5000;
const CLIENTS_SHOWN = 200;

export interface Cluster {
  nodes: Node[];
  shards: Shard[];
  sinks: Sink[];
  problems: ClusterProblem[];
  load: ClusterLoad;
}

export const samples = new Observable<Sample[]>([]);

const COUNTED = [
  'meridian_messages_received_total',
  'meridian_messages_sent_total',
  'meridian_messages_dropped_total',
] as const;

async function sample(): Promise<void> {
  const [text, shards] = await Promise.all([metrics(), call<Page<Shard>>('shards')]);
  const found = parseMetrics(text);
  const values: Record<string, number> = {
    events: shards.data.reduce((sum, shard) => sum + shard.events_next, 0),
  };
  for (const name of COUNTED) values[name] = found.get(name) ?? 0;
  samples.set(append(samples.get(), { at: Date.now(), values }));
}

/** Samples the metrics until the page is closed. */
export function startSampling(): () => void {
  const next = () => {
    const known = user.get();
    if (!document.hidden && known && !known.tenant) sample().catch(() => undefined);
  };
  // The first sample is taken as soon as the user is known.
  const stopWaiting = user.subscribe(() => {
    stopWaiting();
    next();
  });
  const timer = setInterval(next, SAMPLE_MS);
  return () => {
    stopWaiting();
    clearInterval(timer);
  };
}

async function readCluster(signal: AbortSignal): Promise<Cluster> {
  const [nodes, shards, sinks, problems, load] = await Promise.all([
    call<Page<Node>>('nodes', { signal }),
    call<Page<Shard>>('shards', { signal }),
    call<Page<Sink>>('sinks', { signal }),
    call<{ data: ClusterProblem[] }>('problems', { signal }),
    call<ClusterLoad>('cluster/load', { signal }),
  ]);
  return {
    nodes: nodes.data,
    shards: shards.data,
    sinks: sinks.data,
    problems: problems.data,
    load,
  };
}

export function useCluster(): { cluster: Cluster | null; readAgain: () => void } {
  // The banner of the page says that the node does not answer. The last state stays.
  const { data = null, reload } = useRead({
    queryKey: ['cluster'],
    queryFn: ({ signal }) => readCluster(signal),
    refetchInterval: READ_MS,
  });
  return { cluster: data, readAgain: () => void reload() };
}

/** The sessions whose client id contains `text`, as far as a table can show them. */
export async function findClients(
  text: string,
  isSlow: boolean,
  isLagging: boolean,
  signal: AbortSignal,
): Promise<{ clients: Client[]; count: number }> {
  // A node of release 0.3 refuses the parameter.
  const lagging = isLagging ? '&lagging=true' : '';
  const { data } = await call<Page<Client>>(`clients?slow=${isSlow}${lagging}`, { signal });
  if (isLagging) data.sort(mostBehindFirst);
  const wanted = text.trim().toLowerCase();
  const found = data.filter((client) => client.client_id.toLowerCase().includes(wanted));
  return { clients: found.slice(0, CLIENTS_SHOWN), count: found.length };
}

/** Resumes or tests a sink, and returns the result in the words of the node. */
export async function operateSink(
  name: string,
  operation: 'resume' | 'test',
  t: Translate,
): Promise<string> {
  const asked = call<{ said: string } | undefined>(`sinks/${segment(name)}/${operation}`, {
    method: 'POST',
  });
  const said = await asked.then(
    (answer) => answer?.said ?? t('sink.resumed'),
    (error: unknown) => (error instanceof Error ? error.message : String(error)),
  );
  return `${name}: ${said}`;
}

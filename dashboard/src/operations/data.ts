// The state of the cluster, read while the page of operations is open.

import { Refused, call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { ClusterLoad, ClusterProblem, Node, Page, Schemas, Shard, Sink } from '../api/types';
import type { Translate } from '../i18n/text';

const READ_MS = 3000;

export type Activity = Schemas['ClusterActivity'];

export interface Cluster {
  nodes: Node[];
  shards: Shard[];
  sinks: Sink[];
  problems: ClusterProblem[];
  load: ClusterLoad;
  /** Null from a node of release 0.3. */
  activity: Activity | null;
}

const readActivity = (signal: AbortSignal) =>
  call<Activity>('cluster/activity', { signal }).catch((error: unknown) => {
    if (error instanceof Refused && error.status === 404) return null;
    throw error;
  });

async function readCluster(signal: AbortSignal): Promise<Cluster> {
  const [nodes, shards, sinks, problems, load, activity] = await Promise.all([
    call<Page<Node>>('nodes', { signal }),
    call<Page<Shard>>('shards', { signal }),
    call<Page<Sink>>('sinks', { signal }),
    call<{ data: ClusterProblem[] }>('problems', { signal }),
    call<ClusterLoad>('cluster/load', { signal }),
    readActivity(signal),
  ]);
  return {
    nodes: nodes.data,
    shards: shards.data,
    sinks: sinks.data,
    problems: problems.data,
    load,
    activity,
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

// One row for each node: its state, its use of the machine, its work, and what can be done.

import type { Node } from '../api/types';
import type { Key } from '../i18n/text';
import { useWords } from '../settings';
import { ScrollArea } from '../ui/ScrollArea';
import type { AskQuestion } from './OperationsPage';
import { type NodeChange, ofNode } from './consequences';
import type { Activity, Cluster } from './data';

interface Props {
  cluster: Cluster;
  onAsk: AskQuestion;
}

function changes(node: Node): NodeChange[] {
  if (!node.up) return ['evict'];
  return node.draining || node.leaving ? ['undrain'] : ['drain', 'leave'];
}

function stateOf(node: Node): Key {
  if (!node.up) return 'node.down';
  if (node.leaving) return 'node.leaving';
  return node.draining ? 'node.draining' : 'node.up';
}

export function Nodes({ cluster, onAsk }: Props) {
  const { t } = useWords();
  const titles = ['node', 'state', 'cpu', 'memory', 'disk', 'work', 'clients', 'stores'] as const;
  return (
    <section>
      <h2>{t('operations.nodes')}</h2>
      <ScrollArea label={t('operations.nodes')}>
        <table className="row-cards nodes">
          <thead>
            <tr>
              {titles.map((title) => (
                <th key={title}>{t(`col.${title}`)}</th>
              ))}
              <th>
                <span className="hidden">{t('col.actions')}</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {cluster.nodes.map((node) => (
              <NodeRow key={node.id} node={node} cluster={cluster} onAsk={onAsk} />
            ))}
          </tbody>
        </table>
      </ScrollArea>
    </section>
  );
}

function NodeRow({ node, cluster, onAsk }: Props & { node: Node }) {
  const { t, format, locale } = useWords();
  const { uptime_s: uptime, disk, connections, copies, replicas } = node;
  const work = cluster.load.nodes.find(({ id }) => id === node.id)?.work_percent ?? null;
  const oneDigit = { minimumFractionDigits: 1, maximumFractionDigits: 1 };
  const factor = work === null ? null : (work / 100).toLocaleString(locale, oneDigit);
  const led = cluster.shards.filter((shard) => shard.leader === node.id);
  return (
    <tr className={node.up ? '' : 'bad'}>
      <th scope="row">
        {node.id} <small>{[node.address, node.zone].filter(Boolean).join(', ')}</small>
      </th>
      <td data-title={t('col.state')}>
        {t(stateOf(node))}{' '}
        {uptime !== undefined && (
          <small>{t('node.uptime', { time: format.duration(uptime * 1000) })}</small>
        )}
      </td>
      <Resources used={cluster.activity?.nodes.find(({ id }) => id === node.id)} />
      <td data-title={t('col.disk')}>
        {disk ? t('node.free', { free: format.bytes(disk.free_bytes) }) : '–'}
      </td>
      <td data-title={t('col.work')}>
        {factor ? t('node.work', { factor }) : '–'}{' '}
        <small>{t('node.leads', { count: led.length })}</small>
      </td>
      <td data-title={t('col.clients')}>
        {connections === undefined ? '–' : format.number(connections)}
      </td>
      <td data-title={t('col.stores')}>
        {copies ? t(`copies.${copies}`) : '–'}{' '}
        {replicas !== undefined && <small>{t('node.replicas', { count: replicas })}</small>}
      </td>
      <td className="actions">
        {cluster.nodes.length > 1 &&
          changes(node).map((change) => (
            <button
              key={change}
              type="button"
              onClick={() => onAsk(ofNode(change, node, cluster, t))}
            >
              {t(`do.${change}`)}
            </button>
          ))}
      </td>
    </tr>
  );
}

/** `used` is absent if the node does not answer, or runs release 0.3. */
function Resources({ used }: { used?: Activity['nodes'][number] }) {
  const { t, format } = useWords();
  const {
    cpu_percent: cpu = null,
    memory_bytes: memory = null,
    memory_max_bytes: max,
  } = used ?? {};
  return (
    <>
      <td data-title={t('col.cpu')}>
        {cpu === null ? '–' : format.percent(cpu)}{' '}
        {used && <small>{t('node.cores', { count: used.cores })}</small>}
      </td>
      <td data-title={t('col.memory')}>
        {memory === null ? '–' : format.bytes(memory)}{' '}
        {max ? <small>{t('node.memoryMax', { max: format.bytes(max) })}</small> : null}
      </td>
    </>
  );
}

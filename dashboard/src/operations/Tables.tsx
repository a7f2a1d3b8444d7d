// Shards and sinks as tables, with what can be done with each.

import { useState } from 'react';

import type { Node, Shard, Sink } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { ScrollArea } from '../ui/ScrollArea';
import { useValue } from '../ui/observable';
import type { AskQuestion } from './OperationsPage';
import { ofMove, ofPause, ofRebalance, ofTransfer } from './consequences';
import { type Cluster, operateSink } from './data';

interface Props {
  cluster: Cluster;
  onAsk: AskQuestion;
}

export function Shards({ cluster, onAsk }: Props) {
  const { t, format } = useWords();
  const isPlaced = (shard: Shard) => shard.placed_leader !== null || shard.placed_voters.length > 0;
  const canMove = cluster.nodes.length > 1;
  const loads = new Map(cluster.load.shards.map((load) => [load.shard, load]));
  const rate = (shard: Shard) => {
    const fixes = loads.get(shard.shard)?.fixes_per_s ?? null;
    return fixes === null ? '–' : format.number(fixes);
  };
  const placed = (shard: Shard) => {
    if (isPlaced(shard)) return t('shard.byHand');
    return loads.get(shard.shard)?.balanced ? t('shard.byLoad') : t('shard.byRule');
  };
  return (
    <section>
      <div className="title">
        <h2>{t('operations.shards')}</h2>
        {cluster.shards.some(isPlaced) && (
          <button type="button" onClick={() => onAsk(ofRebalance(cluster, t))}>
            {t('do.rebalance')}
          </button>
        )}
      </div>
      <ScrollArea label={t('operations.shards')}>
        <table>
          <thead>
            <tr>
              <th>{t('col.shard')}</th>
              <th>{t('col.leader')}</th>
              <th>{t('col.voters')}</th>
              <th className="number">{t('col.fixes')}</th>
              <th className="number">{t('col.devices')}</th>
              <th className="number">{t('col.sessions')}</th>
              <th className="number">{t('col.events')}</th>
              <th>{t('col.placed')}</th>
              <th>
                <span className="hidden">{t('col.actions')}</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {cluster.shards.map((shard) => (
              <tr key={shard.shard} className={shard.leader === null ? 'bad' : ''}>
                <th scope="row">{shard.shard}</th>
                <td>{shard.leader ?? t('shard.noLeader')}</td>
                <td>{Object.keys(shard.voters).join(', ')}</td>
                <td className="number">{rate(shard)}</td>
                <td className="number">{format.number(shard.devices)}</td>
                <td className="number">{format.number(shard.sessions)}</td>
                <td className="number">{format.number(shard.events_next)}</td>
                <td>{placed(shard)}</td>
                <td className="actions">
                  {canMove && <Placing shard={shard} cluster={cluster} onAsk={onAsk} />}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </ScrollArea>
    </section>
  );
}

/** Chooses where a shard is led, and which node votes instead of another. */
function Placing({ shard, cluster, onAsk }: Props & { shard: Shard }) {
  const { t } = useWords();
  const voters = Object.keys(shard.voters).map(Number);
  const mayVote = (node: Node) => node.copies !== 'sessions' || shard.shard.startsWith('default-');
  const others = cluster.nodes.filter(
    (node) => !voters.includes(node.id) && !node.leaving && mayVote(node),
  );
  const leaders = cluster.nodes.filter(
    (node) =>
      voters.includes(node.id) &&
      node.id !== shard.leader &&
      node.up &&
      !node.draining &&
      !node.leaving,
  );
  const choose = (value: string) => {
    const [from, to] = value.split('>').map(Number) as [number, number];
    onAsk(from === 0 ? ofTransfer(shard, to, t) : ofMove(shard, from, to, cluster, t));
  };
  return (
    <select
      aria-label={t('shard.place', { shard: shard.shard })}
      value=""
      onChange={(event) => choose(event.target.value)}
    >
      <option value="" disabled>
        {t('shard.move')}
      </option>
      {leaders.map(({ id }) => (
        <option key={id} value={`0>${id}`}>
          {t('shard.leadOn', { node: id })}
        </option>
      ))}
      {others.flatMap(({ id }) =>
        voters.map((from) => (
          <option key={`${from}>${id}`} value={`${from}>${id}`}>
            {t('shard.copyTo', { from, to: id })}
          </option>
        )),
      )}
    </select>
  );
}

export function Sinks({ cluster, onAsk, onDone }: Props & { onDone: (text: string) => void }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const [busy, setBusy] = useState('');
  const node = useValue(session.config)?.node.id ?? 0;
  const run = async (sink: Sink, operation: 'resume' | 'test') => {
    setBusy(sink.name);
    const said = await operateSink(sink.name, operation, t);
    setBusy('');
    onDone(said);
  };
  return (
    <section>
      <h2>{t('operations.sinks', { node })}</h2>
      {!cluster.sinks.length && <p className="quiet">{t('sink.none')}</p>}
      {cluster.sinks.length > 0 && (
        <ScrollArea label={t('operations.sinks', { node })}>
          <table>
            <thead>
              <tr>
                <th>{t('col.sink')}</th>
                <th>{t('col.state')}</th>
                <th className="number">{t('col.behind')}</th>
                <th className="number">{t('col.written')}</th>
                <th className="number">{t('col.deadLetters')}</th>
                <th>{t('col.error')}</th>
                <th>
                  <span className="hidden">{t('col.actions')}</span>
                </th>
              </tr>
            </thead>
            <tbody>
              {cluster.sinks.map((sink) => (
                <tr key={sink.name} className={sink.state === 'blocked' ? 'bad' : ''}>
                  <th scope="row">
                    {sink.name} <span className="quiet">{sink.type}</span>
                  </th>
                  <td>{t(`sink.${sink.state}`)}</td>
                  <td className="number">{format.number(sink.lag_events)}</td>
                  <td className="number">{format.number(sink.written)}</td>
                  <td className="number">{format.number(sink.dead_letters)}</td>
                  <td>{sink.last_error ?? sink.notice ?? '–'}</td>
                  <td className="actions">
                    <button
                      type="button"
                      disabled={busy === sink.name}
                      onClick={() => void run(sink, 'test')}
                    >
                      {t('do.test')}
                    </button>
                    {sink.state === 'running' ? (
                      <button type="button" onClick={() => onAsk(ofPause(sink, node, t))}>
                        {t('do.pause')}
                      </button>
                    ) : (
                      <button type="button" onClick={() => void run(sink, 'resume')}>
                        {t('do.resume')}
                      </button>
                    )}
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </ScrollArea>
      )}
    </section>
  );
}

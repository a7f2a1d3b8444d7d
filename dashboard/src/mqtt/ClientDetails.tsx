// One client: its connection, queue and subscriptions, and why it was refused or disconnected.

import { useState } from 'react';

import { call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { Schemas } from '../api/types';
import { useMayOperate } from '../api/user';
import { type Question, ofKick } from '../operations/consequences';
import { link } from '../route';
import { useWords } from '../settings';
import { Ask } from '../ui/Ask';
import { Icon } from '../ui/Icon';
import { ErrorText } from '../ui/messages';
import { protocolOf } from './Clients';
import { ClientSubscriptions } from './Subscriptions';
import { Table } from './Table';
import { Trace } from './Trace';
import { lagText } from './lag';
import { ClientState, Facts } from './parts';
import { READ_MS } from './read';

type Details = Schemas['ClientDetails'];

export function ClientDetails({ id }: { id: string }) {
  const { t } = useWords();
  const mayTrace = useMayOperate();
  const [question, setQuestion] = useState<Question | null>(null);
  const { data, error, reload } = useRead({
    queryKey: ['client', id],
    queryFn: ({ signal }) => call<Details>(`clients/${segment(id)}`, { signal }),
    refetchInterval: READ_MS,
  });
  const client = error ? undefined : data;
  const finish = () => {
    setQuestion(null);
    void reload();
  };
  return (
    <>
      <section>
        <div className="title">
          <a className="plain" href={link('mqtt')} aria-label={t('client.all')}>
            <Icon name="back" />
          </a>
          <h2>{id}</h2>
          {client?.connected && (
            <button type="button" onClick={() => setQuestion(ofKick(id, false, t))}>
              {t('do.kick')}
            </button>
          )}
          {client?.persistent && (
            <button type="button" onClick={() => setQuestion(ofKick(id, true, t))}>
              {t('do.endSession')}
            </button>
          )}
        </div>
        <ErrorText text={error} />
        {client && <ClientFacts client={client} />}
      </section>
      {client && <ClientSubscriptions id={id} />}
      {client && <Past title={t('client.refused')} oldestFirst={client.refused} />}
      {client && <Past title={t('client.ended')} oldestFirst={client.ended} />}
      {mayTrace && <Trace id={id} />}
      {question && <Ask question={question} onClose={() => setQuestion(null)} onDone={finish} />}
    </>
  );
}

function ClientFacts({ client }: { client: Details }) {
  const { t, format } = useWords();
  const { connected, persistent, connected_at: since } = client;
  // A client that was only refused has neither a session nor a user.
  if (!connected && !persistent) return <p className="mqtt-card">{t('client.noSession')}</p>;
  const size = (count: number, bytes: number) => t('client.messages', { count, bytes });
  return (
    <Facts
      facts={[
        ['col.state', <ClientState node={client.node} />],
        ['mqtt.user', client.user ?? t('mqtt.anonymous')],
        ['client.address', client.address],
        ['client.protocol', protocolOf(client)],
        ['client.since', since && format.dateAndTime(Date.parse(since))],
        ['client.session', t(persistent ? 'client.persistent' : 'client.clean')],
        ['client.queue', size(client.queued_messages, client.queued_bytes)],
        ['col.waiting', size(client.waiting_messages, client.waiting_bytes)],
        ['col.behind', lagText(client, format)],
        ['col.dropped', format.number(client.dropped)],
        ['col.lost', client.lost_events ? format.number(client.lost_events) : null],
        ['client.rate', client.throttled ? t('client.throttled') : null],
      ]}
    />
  );
}

function Past({ title, oldestFirst }: { title: string; oldestFirst: Details['refused'] }) {
  const { t, format } = useWords();
  return (
    <section>
      <h3>{title}</h3>
      <Table
        label={title}
        empty={t('client.noneLately')}
        rows={[...oldestFirst].reverse()}
        columns={[
          ['mqtt.time', (past) => format.time(Date.parse(past.time))],
          ['client.cause', (past) => <span lang="en">{past.cause}</span>, 'long'],
          ['mqtt.user', (past) => past.user],
          ['client.address', (past) => past.address],
          ['col.node', (past) => past.node, 'number'],
          ['client.times', (past) => format.number(past.times), 'number'],
        ]}
      />
    </section>
  );
}

// The subscriptions on all nodes: those that match a topic, or those of one client.

import { useState } from 'react';

import type { Schemas } from '../api/types';
import { useWords } from '../settings';
import { SearchField } from '../ui/SearchField';
import { type Column, PagedTable } from './Table';
import { ClientLink, ClientState } from './parts';
import { usePages, useTyped } from './read';

type Subscription = Schemas['ClientSubscription'];

const FILTER: Column<Subscription> = ['mqtt.filter', ({ filter }) => <code>{filter}</code>, 'long'];
const QOS: Column<Subscription> = ['mqtt.qos', ({ qos }) => qos, 'number'];

export function Subscriptions() {
  const { t } = useWords();
  const [text, setText] = useState('');
  const pages = usePages<Subscription>('subscriptions', { topic: useTyped(text) });
  return (
    <section>
      <div className="mqtt-tools">
        <SearchField label={t('mqtt.topicOrFilter')} value={text} onChange={setText} />
        <p className="quiet">{t('subscription.about')}</p>
      </div>
      <PagedTable
        label={t('mqtt.subscriptions')}
        empty={t('subscription.none')}
        pages={pages}
        keyOf={({ filter, client_id }) => `${filter}\0${client_id}`}
        columns={[
          FILTER,
          ['col.client', ({ client_id }) => <ClientLink id={client_id} />, 'long'],
          ['col.state', ({ node }) => <ClientState node={node} />],
          ['mqtt.user', ({ user }) => user ?? t('mqtt.anonymous')],
          QOS,
        ]}
      />
    </section>
  );
}

export function ClientSubscriptions({ id }: { id: string }) {
  const { t } = useWords();
  const pages = usePages<Subscription>('subscriptions', { client: id });
  const label = t('mqtt.subscriptions');
  return (
    <section>
      <h3>{label}</h3>
      <PagedTable
        label={label}
        empty={t('subscription.none')}
        pages={pages}
        columns={[FILTER, QOS]}
      />
    </section>
  );
}

// The clients of all nodes: found by their id or user, or because they do not keep up.

import { useState } from 'react';

import type { Client } from '../api/types';
import { link } from '../route';
import { useWords } from '../settings';
import { SearchField } from '../ui/SearchField';
import { PagedTable } from './Table';
import { lagText, mostBehindFirst } from './lag';
import { Check, ClientLink, ClientState } from './parts';
import { usePages, useTyped } from './read';

export const protocolOf = ({ protocol, listener }: Client) =>
  protocol && `${protocol} (${listener})`;

/** While one client is open, the list is hidden, and keeps its search and its page. */
export function Clients({ isHidden }: { isHidden: boolean }) {
  const { t, format } = useWords();
  const [text, setText] = useState('');
  const [slow, setSlow] = useState(false);
  const [lagging, setLagging] = useState(false);
  const search = useTyped(text.trim());
  const pages = usePages<Client>('clients', { details: true, search, slow, lagging }, !isHidden);
  if (isHidden) return null;
  const rows = lagging && pages.rows ? [...pages.rows].sort(mostBehindFirst) : pages.rows;
  return (
    <section>
      <div className="mqtt-tools">
        <SearchField label={t('client.search')} value={text} onChange={setText} />
        <Check label={t('client.slow')} checked={slow} onChange={() => setSlow(!slow)} />
        <Check
          label={t('client.lagging')}
          checked={lagging}
          onChange={() => setLagging(!lagging)}
        />
      </div>
      <PagedTable
        label={t('mqtt.clients')}
        empty={t('client.none')}
        pages={{ ...pages, rows }}
        keyOf={(client) => client.client_id}
        columns={[
          ['col.client', (client) => <ClientLink id={client.client_id} />, 'long'],
          ['col.state', (client) => <ClientState node={client.node} />],
          ['mqtt.user', (client) => client.user ?? t('mqtt.anonymous')],
          ['client.address', (client) => client.address],
          ['client.protocol', protocolOf],
          ['client.since', ({ connected_at: at }) => at && format.time(Date.parse(at))],
          ['col.waiting', (client) => format.number(client.waiting_messages), 'number'],
          ['col.behind', (client) => lagText(client, format), 'number'],
        ]}
      />
      {/* A client that is always refused has no session, and so no row. */}
      {search && rows?.length === 0 && (
        <a href={link('mqtt', search)}>{t('client.lookUp', { client: search })}</a>
      )}
    </section>
  );
}

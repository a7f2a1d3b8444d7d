// The MQTT clients: found by their id, or because they read too slowly or are behind.

import { useState } from 'react';

import { pause, useRead } from '../api/queries';
import type { Client } from '../api/types';
import { useWords } from '../settings';
import { ScrollArea } from '../ui/ScrollArea';
import { SearchField } from '../ui/SearchField';
import type { AskQuestion } from './OperationsPage';
import { ofKick } from './consequences';
import { findClients } from './data';
import { lagText } from './lag';

/** Time after the last key before the clients are asked for. */
const TYPING_MS = 300;

export function Clients({ onAsk }: { onAsk: AskQuestion }) {
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  const [text, setText] = useState('');
  const [isSlow, setSlow] = useState(false);
  const [isLagging, setLagging] = useState(false);
  const { data: found } = useRead({
    queryKey: ['clients', isOpen, text, isSlow, isLagging],
    queryFn: async ({ signal }) => {
      await pause(TYPING_MS);
      return findClients(text, isSlow, isLagging, signal);
    },
    enabled: isOpen,
  });
  return (
    <details className="clients" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <h2>{t('operations.clients')}</h2>
      </summary>
      <div className="filters">
        <SearchField label={t('client.search')} value={text} onChange={setText} />
        <Filter label={t('client.slow')} isOn={isSlow} onChange={setSlow} />
        <Filter label={t('client.lagging')} isOn={isLagging} onChange={setLagging} />
      </div>
      {found && (
        <p className="quiet" role="status">
          {t('client.count', { count: found.count })}
        </p>
      )}
      {found && found.count > 0 && <ClientTable clients={found.clients} onAsk={onAsk} />}
    </details>
  );
}

function Filter(props: { label: string; isOn: boolean; onChange: (isOn: boolean) => void }) {
  const { label, isOn, onChange } = props;
  return (
    <label className="check">
      <input type="checkbox" checked={isOn} onChange={(event) => onChange(event.target.checked)} />{' '}
      {label}
    </label>
  );
}

function ClientTable({ clients, onAsk }: { clients: Client[]; onAsk: AskQuestion }) {
  const { t, format } = useWords();
  return (
    <ScrollArea label={t('operations.clients')}>
      <table>
        <thead>
          <tr>
            <th>{t('col.client')}</th>
            <th>{t('col.state')}</th>
            <th>{t('col.subscriptions')}</th>
            <th className="number">{t('col.waiting')}</th>
            <th className="number">{t('col.dropped')}</th>
            <th className="number">{t('col.behind')}</th>
            <th className="number">{t('col.lost')}</th>
            <th>
              <span className="hidden">{t('col.actions')}</span>
            </th>
          </tr>
        </thead>
        <tbody>
          {clients.map((client) => (
            <tr key={client.client_id}>
              <th scope="row">{client.client_id}</th>
              <td>
                {client.connected
                  ? t('client.connected', { node: client.node ?? '–' })
                  : t('client.away')}
              </td>
              <td>
                {client.subscriptions.slice(0, 3).join(', ') || '–'}
                {client.subscriptions.length > 3 && ' …'}
              </td>
              <td className="number">{format.number(client.waiting_messages)}</td>
              <td className="number">{format.number(client.dropped)}</td>
              <td className="number">{lagText(client, format)}</td>
              <td className="number">{format.number(client.lost_events || 0)}</td>
              <td className="actions">
                {client.connected && (
                  <button type="button" onClick={() => onAsk(ofKick(client.client_id, false, t))}>
                    {t('do.kick')}
                  </button>
                )}
                {client.persistent && (
                  <button type="button" onClick={() => onAsk(ofKick(client.client_id, true, t))}>
                    {t('do.endSession')}
                  </button>
                )}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </ScrollArea>
  );
}

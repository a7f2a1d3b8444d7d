// The retained messages of all shards. Only an admin can open one, and read its payload.

import { useState } from 'react';

import { call } from '../api/client';
import { useRead } from '../api/queries';
import type { Schemas } from '../api/types';
import { useMay } from '../api/user';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { SearchField } from '../ui/SearchField';
import { ErrorText } from '../ui/messages';
import { PagedTable } from './Table';
import { ClientLink, Facts, Payload } from './parts';
import { showPayload } from './payload';
import { pathOf, usePages, useTyped } from './read';

const SHOWN_BYTES_MAX = 64 << 10;

/** A topic without wildcards also stands for the topics below it. */
const filterOf = (text: string) => (!text || /[+#]/.test(text) ? text : text.replace(/\/?$/, '/#'));

export function Retained() {
  const { t, format } = useWords();
  const isAdmin = useMay('admin');
  const [text, setText] = useState('');
  const [open, setOpen] = useState<string | null>(null);
  const pages = usePages<Schemas['RetainedTopic']>('retained', { topic: filterOf(useTyped(text)) });
  const name = ({ topic }: { topic: string }) =>
    isAdmin ? (
      <button type="button" className="mqtt-topic" onClick={() => setOpen(topic)}>
        <code>{topic}</code>
      </button>
    ) : (
      <code>{topic}</code>
    );
  return (
    <section>
      <div className="mqtt-tools">
        <SearchField label={t('mqtt.topicOrFilter')} value={text} onChange={setText} />
        <p className="quiet">{t(isAdmin ? 'retained.about' : 'retained.adminsOnly')}</p>
      </div>
      <PagedTable
        label={t('mqtt.retained')}
        empty={t('retained.none')}
        pages={pages}
        keyOf={({ topic }) => topic}
        columns={[
          ['mqtt.topic', name, 'long'],
          ['mqtt.time', ({ received_ts }) => format.time(received_ts)],
          ['col.client', ({ client_id }) => client_id && <ClientLink id={client_id} />, 'long'],
          ['mqtt.qos', ({ qos }) => qos, 'number'],
          ['mqtt.bytes', ({ payload_bytes }) => format.number(payload_bytes), 'number'],
        ]}
      />
      {open !== null && <Message topic={open} onClose={() => setOpen(null)} />}
    </section>
  );
}

async function readMessage(topic: string, signal: AbortSignal) {
  const path = pathOf('retained/message', { topic });
  const message = await call<Schemas['RetainedMessage']>(path, { signal });
  const bytes = Uint8Array.from(atob(message.payload_base64), (byte) => byte.charCodeAt(0));
  return { ...message, payload: showPayload(bytes, SHOWN_BYTES_MAX) };
}

function Message({ topic, onClose }: { topic: string; onClose: () => void }) {
  const { format } = useWords();
  const { data, error } = useRead({
    queryKey: ['retained', topic],
    queryFn: ({ signal }) => readMessage(topic, signal),
  });
  return (
    <Dialog title={topic} onClose={onClose}>
      <ErrorText text={error} />
      {data && (
        <>
          <Facts
            facts={[
              ['mqtt.time', format.dateAndTime(data.received_ts)],
              ['mqtt.bytes', format.number(data.payload_bytes)],
              ['col.client', data.client_id],
              ['retained.contentType', data.content_type],
            ]}
          />
          <p className="mqtt-card">
            <Payload {...data.payload} />
          </p>
        </>
      )}
    </Dialog>
  );
}

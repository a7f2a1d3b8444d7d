// The last changes that were made through the HTTP API, on all nodes.

import { useState } from 'react';

import type { Schemas } from '../api/types';
import { useWords } from '../settings';
import { SearchField } from '../ui/SearchField';
import { PagedTable } from './Table';
import { usePages } from './read';

type Change = Schemas['Change'];

/** The route has one page only. */
const CHANGES_MAX = 500;

export function AuditLog() {
  const { t, format } = useWords();
  const [text, setText] = useState('');
  const pages = usePages<Change>('audit', { limit: CHANGES_MAX });
  const wanted = text.trim().toLowerCase();
  const rows = pages.rows?.filter(({ user, action, object }) =>
    [user, action, object].some((part) => part?.toLowerCase().includes(wanted)),
  );
  const outcome = ({ result }: Change) => (
    <span className={result === 'done' ? '' : 'error'}>{t(`audit.${result}`)}</span>
  );
  return (
    <section>
      <div className="mqtt-tools">
        <SearchField label={t('audit.search')} value={text} onChange={setText} />
        <p className="quiet">{t('audit.about', { count: CHANGES_MAX })}</p>
      </div>
      <PagedTable
        label={t('mqtt.audit')}
        empty={t('audit.none')}
        pages={{ ...pages, rows }}
        columns={[
          ['mqtt.time', ({ ts }) => format.time(ts)],
          ['mqtt.user', ({ user }) => user ?? t('mqtt.anonymous')],
          ['mqtt.action', ({ action }) => <code>{action}</code>],
          ['audit.object', ({ object }) => object, 'long'],
          ['audit.result', outcome],
          ['client.address', ({ address }) => address],
          ['col.node', ({ node }) => node, 'number'],
        ]}
      />
    </section>
  );
}

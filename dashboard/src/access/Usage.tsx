// The messages and devices of a tenant by day, as a table and as a file.

import { useState } from 'react';

import { call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { TenantUsage } from '../api/types';
import { csvLines } from '../files/csv';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { ScrollArea } from '../ui/ScrollArea';
import { ErrorText } from '../ui/messages';
import { save } from '../ui/save';

/** The counts with their headings and their formats. */
const COLUMNS = [
  ['devices', 'tenant.limit.devices', 'number'],
  ['messages_received', 'usage.messages_received', 'number'],
  ['bytes_received', 'usage.bytes_received', 'bytes'],
  ['messages_sent', 'usage.messages_sent', 'number'],
  ['bytes_sent', 'usage.bytes_sent', 'bytes'],
] as const;

export function Usage({ tenant }: { tenant: string }) {
  const { t, locale } = useWords();
  // The node chooses a day that the user has not chosen.
  const [chosen, setChosen] = useState<{ from?: string; to?: string }>({});
  const path = `tenants/${segment(tenant)}/usage`;
  const query = new URLSearchParams(Object.entries(chosen).filter(([, day]) => day)).toString();
  const { data, error } = useRead({
    queryKey: ['usage', path, query],
    queryFn: ({ signal }) => call<TenantUsage>(`${path}?${query}`, { signal }),
  });
  const usage = error ? undefined : data;
  const saveFile = ({ from, to, days }: TenantUsage) => {
    const titles = COLUMNS.map(
      ([, heading, unit]) => t(heading) + (unit === 'bytes' ? ' (B)' : ''),
    );
    const rows = days.map((counts) => [counts.day, ...COLUMNS.map(([name]) => counts[name])]);
    const text = csvLines([[t('report.day'), ...titles], ...rows], locale);
    save(new Blob([text], { type: 'text/csv' }), `usage-${tenant}-${from}-${to}.csv`);
  };
  return (
    <>
      <div className="tools period">
        {(['from', 'to'] as const).map((end) => (
          <label key={end} className="field">
            {t(`report.${end}`)}
            <input
              type="date"
              value={chosen[end] ?? usage?.[end] ?? ''}
              onChange={({ target }) => setChosen({ ...chosen, [end]: target.value })}
            />
          </label>
        ))}
        {usage && (
          <button type="button" title={t('report.csv')} onClick={() => saveFile(usage)}>
            <Icon name="download" size={18} /> CSV
          </button>
        )}
      </div>
      <p className="quiet">{t('usage.about')}</p>
      <ErrorText text={error} />
      {!usage && !error && <p>{t('loading')}</p>}
      {usage && (usage.days.length ? <Days usage={usage} /> : <p>{t('usage.none')}</p>)}
    </>
  );
}

function Days({ usage }: { usage: TenantUsage }) {
  const { t, format } = useWords();
  const row = (title: string, counts: TenantUsage['total']) => (
    <tr key={title}>
      <th scope="row">{title}</th>
      {COLUMNS.map(([name, heading, unit]) => (
        <td key={name} className="number" data-title={t(heading)}>
          {format[unit](counts[name])}
        </td>
      ))}
    </tr>
  );
  return (
    <ScrollArea label={t('usage.of', { name: usage.tenant })}>
      <table className="usage">
        <thead>
          <tr>
            <th>{t('report.day')}</th>
            {COLUMNS.map(([name, heading]) => (
              <th key={name} className="number">
                {t(heading)}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{usage.days.map((counts) => row(counts.day, counts))}</tbody>
        <tfoot>{row(t('report.total'), usage.total)}</tfoot>
      </table>
    </ScrollArea>
  );
}

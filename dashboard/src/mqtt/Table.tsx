// The tables of this page. On a phone, each row is a card.

import type { ReactNode } from 'react';

import type { Key } from '../i18n/text';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { ScrollArea } from '../ui/ScrollArea';
import { ErrorText } from '../ui/messages';
import type { Pages } from './read';

/** The title, the content of a cell, and its style. The first column names the row. */
export type Column<T> = [Key, (row: T) => ReactNode, ('number' | 'long')?];

interface Props<T> {
  label: string;
  columns: Column<T>[];
  /** Lets a link or a button keep the focus when rows come and go. */
  keyOf?: (row: T) => string | number;
  /** The text in place of a table without rows. */
  empty: string;
}

export function Table<T>({ label, columns, keyOf, empty, rows }: Props<T> & { rows: T[] }) {
  const { t } = useWords();
  if (!rows.length) return <p className="mqtt-card quiet">{empty}</p>;
  return (
    <ScrollArea label={label}>
      <table className="row-cards">
        <thead>
          <tr>
            {columns.map(([title, , style]) => (
              <th key={title} className={style}>
                {t(title)}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, place) => (
            <tr key={keyOf?.(row) ?? place}>
              {columns.map(([title, cell, style], at) =>
                at === 0 ? (
                  <th key={title} scope="row" className={style}>
                    {cell(row)}
                  </th>
                ) : (
                  <td key={title} data-title={t(title)} className={style}>
                    {cell(row)}
                  </td>
                ),
              )}
            </tr>
          ))}
        </tbody>
      </table>
    </ScrollArea>
  );
}

export function PagedTable<T>({ pages, ...table }: Props<T> & { pages: Pages<T> }) {
  const { t } = useWords();
  const { rows, error, missing, number, back, next } = pages;
  return (
    <>
      <ErrorText text={error} />
      {missing.length > 0 && (
        <p className="done" role="status">
          {t('node.missing', { count: missing.length, nodes: missing.join(', ') })}
        </p>
      )}
      {!rows && !error && <p role="status">{t('loading')}</p>}
      {rows && <Table {...table} rows={rows} />}
      {(back || next) && (
        <div className="mqtt-tools">
          <button type="button" aria-disabled={!back} onClick={back}>
            <Icon name="back" size={16} /> {t('mqtt.previous')}
          </button>
          <span role="status">{t('mqtt.page', { number })}</span>
          <button type="button" aria-disabled={!next} onClick={next}>
            {t('mqtt.next')} <Icon name="next" size={16} />
          </button>
        </div>
      )}
    </>
  );
}

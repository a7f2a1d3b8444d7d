// The list of users, rules, tokens or tenants: a search, a table, and the dialogs of its rows.

import { type ReactNode, useState } from 'react';

import { Refused, call, segment } from '../api/client';
import { pause, useRead } from '../api/queries';
import { token } from '../api/token';
import type { Page } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { Ask } from '../ui/Ask';
import { Icon } from '../ui/Icon';
import { ScrollArea } from '../ui/ScrollArea';
import { SearchField } from '../ui/SearchField';
import { ErrorText } from '../ui/messages';
import { useValue } from '../ui/observable';

/** Time after the last key before the node is asked. */
const TYPING_MS = 300;

export interface EditorProps<T> {
  /** Null for a new one. */
  edited: T | null;
  onClose: () => void;
  onSaved: (name: string) => void;
}

interface Props<T> {
  kind: 'users' | 'rules' | 'tokens' | 'tenants';
  path: string;
  nameOf: (row: T) => string;
  /** The headings behind that of the name, with their cells. */
  columns: [string, (row: T) => ReactNode][];
  Editor: (props: EditorProps<T>) => ReactNode;
  Import?: (props: { onDone: (result: string) => void }) => ReactNode;
}

export function AccountList<T>({ kind, path, nameOf, columns, Editor, Import }: Props<T>) {
  const { t } = useWords();
  const [text, setText] = useState('');
  const [edited, setEdited] = useState<{ row: T | null } | null>(null);
  const [removed, setRemoved] = useState<string | null>(null);
  const [done, setDone] = useState('');
  const { page, error, reload } = usePage<T>(text ? `${path}?q=${segment(text)}` : path, text);
  // No token can be changed.
  const isFixed = kind === 'tokens';
  // One answer has all tokens, or all tenants.
  const hasSearch = kind === 'users' || kind === 'rules';
  const removal = t(isFixed ? 'share.revoke' : 'notice.remove');
  const finish = (result: string) => {
    setEdited(null);
    setRemoved(null);
    setDone(result);
    void reload();
  };
  return (
    <section aria-label={t(`access.${kind}`)}>
      <p className="quiet">{t(`access.${kind}.about`)}</p>
      <div className="tools">
        {hasSearch && <SearchField label={t('access.search')} value={text} onChange={setText} />}
        {Import && <Import onDone={finish} />}
        <button type="button" className="primary" onClick={() => setEdited({ row: null })}>
          <Icon name="plus" size={18} /> {t(`access.${kind}.new`)}
        </button>
      </div>
      <p role="status" className="done">
        {done}
      </p>
      <ErrorText text={error} />
      {!page && !error && <p>{t('loading')}</p>}
      {page?.data.length === 0 && <p>{t(text ? 'access.notFound' : 'access.none')}</p>}
      {page && page.data.length > 0 && (
        <Rows
          {...{ kind, nameOf, columns, removal }}
          rows={page.data}
          onEdit={isFixed ? undefined : (row) => setEdited({ row })}
          onRemove={setRemoved}
        />
      )}
      {page?.meta.cursor && (
        <p className="quiet">{t('access.more', { count: page.data.length })}</p>
      )}
      {edited && (
        <Editor
          edited={edited.row}
          onClose={() => setEdited(null)}
          onSaved={(name) => finish(t('access.saved', { name }))}
        />
      )}
      {removed !== null && (
        <Ask
          question={{
            title: t('access.remove', { name: removed }),
            effects: [],
            dangers: [t(`access.${kind}.removal`)],
            go: removal,
            call: { method: 'DELETE', path: `${path}/${segment(removed)}` },
          }}
          onClose={() => setRemoved(null)}
          onDone={() => finish(t('access.removed', { name: removed }))}
        />
      )}
    </section>
  );
}

interface RowsProps<T> extends Pick<Props<T>, 'kind' | 'nameOf' | 'columns'> {
  rows: T[];
  /** The text of the button that removes a row. */
  removal: string;
  onEdit?: (row: T) => void;
  onRemove: (name: string) => void;
}

function Rows<T>({ kind, nameOf, columns, rows, removal, onEdit, onRemove }: RowsProps<T>) {
  const { t } = useWords();
  return (
    <ScrollArea label={t(`access.${kind}`)}>
      <table>
        <thead>
          <tr>
            <th>{t('rule.name')}</th>
            {columns.map(([title]) => (
              <th key={title}>{title}</th>
            ))}
            <th>
              <span className="hidden">{t('col.actions')}</span>
            </th>
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={nameOf(row)}>
              <th scope="row">{nameOf(row)}</th>
              {columns.map(([title, cell]) => (
                <td key={title} data-title={title}>
                  {cell(row)}
                </td>
              ))}
              <td className="actions">
                {onEdit && (
                  <button type="button" onClick={() => onEdit(row)}>
                    {t('notice.edit')} <span className="hidden">{nameOf(row)}</span>
                  </button>
                )}
                <button type="button" onClick={() => onRemove(nameOf(row))}>
                  {removal} <span className="hidden">{nameOf(row)}</span>
                </button>
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </ScrollArea>
  );
}

/** The first page of a list. It is read again after a sign-in. */
function usePage<T>(path: string, typed: string) {
  const { session } = useShared();
  const signIn = useValue(token);
  const { data, error, reload } = useRead({
    queryKey: ['accounts', path, signIn],
    queryFn: async ({ signal }) => {
      if (typed) await pause(TYPING_MS);
      return call<Page<T>>(path, { signal }).catch((problem: unknown) => {
        // The first role, or a new password of this admin, leads to the form to sign in.
        if (problem instanceof Refused && problem.status === 401) session.refreshAll();
        throw problem;
      });
    },
  });
  return { page: error ? undefined : data, error, reload };
}

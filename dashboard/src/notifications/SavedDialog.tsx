// The dialog of the rules, and that of the reports by mail: a list, a form, and test messages.

import { type ReactNode, useState } from 'react';

import { Refused, call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { Channels, Page, Saved, TestMessage } from '../api/types';
import { shortId } from '../api/user';
import { slug } from '../fences/draft';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { Icon } from '../ui/Icon';
import { ErrorText, NodeWords, messageOf } from '../ui/messages';
import { labelOf } from './settings';
import { recipientInWords } from './words';

/** The node waits 20 seconds for a server, and a report must be made first. */
const TEST_TIMEOUT_MS = 60_000;
const ID_CHARS_MAX = 50;

export interface FormProps<T> {
  value: T;
  channels: Channels;
  onChange: (changes: Partial<T>) => void;
}

/** The parts in which the two dialogs differ. */
export interface SavedKind<T> {
  path: 'alert-rules' | 'report-schedules';
  texts: 'notice' | 'mail';
  /** New settings; null if the node has no channel for them. */
  create: (channels: Channels) => T | null;
  describe: (settings: T) => string;
  Form: (props: FormProps<T>) => ReactNode;
  /** Says what the settings select: in the form, and beside the result of a test. */
  Effect?: (props: { value: T }) => ReactNode;
}

interface Props<T> {
  kind: SavedKind<T>;
  onClose: () => void;
}

type Edited<T> = Pick<Saved<T>, 'settings'> & { id?: string };

export function SavedDialog<T extends { name: string }>({ kind, onClose }: Props<T>) {
  const { t } = useWords();
  const [edited, setEdited] = useState<Edited<T> | null>(null);
  const { data, error, reload } = useRead({
    queryKey: ['saved', kind.path],
    queryFn: ({ signal }) => readSaved<T>(kind.path, signal),
  });
  const { all, channels } = (error ? undefined : data) ?? {};
  const created = channels && kind.create(channels);
  const leave = () => {
    setEdited(null);
    void reload();
  };
  if (edited && channels) {
    const taken = new Set(all?.map(({ id }) => shortId(id)));
    return (
      <Dialog
        key="form"
        title={edited.id ? edited.settings.name : t(`${kind.texts}.new`)}
        onClose={leave}
      >
        <Editor kind={kind} edited={edited} taken={taken} channels={channels} onDone={leave} />
      </Dialog>
    );
  }
  return (
    <Dialog key="list" title={t(`${kind.texts}.title`)} onClose={onClose}>
      <ErrorText text={error} />
      {!all && !error && <p role="status">{t('loading')}</p>}
      {channels && !created && <p>{t(`${kind.texts}.unavailable`)}</p>}
      {created && all?.length === 0 && <p>{t(`${kind.texts}.none`)}</p>}
      <ul className="saved">
        {all?.map((saved) => (
          <Item
            key={saved.id}
            kind={kind}
            saved={saved}
            onEdit={() => setEdited(saved)}
            onRemoved={reload}
          />
        ))}
      </ul>
      {created && (
        <footer>
          <button
            type="button"
            className="primary"
            onClick={() => setEdited({ settings: created })}
          >
            <Icon name="plus" size={18} /> {t(`${kind.texts}.new`)}
          </button>
        </footer>
      )}
    </Dialog>
  );
}

async function readSaved<T>(path: string, signal: AbortSignal) {
  const [{ data }, channels] = await Promise.all([
    call<Page<Saved<T>>>(path, { signal }),
    call<Channels>('notification-channels', { signal }),
  ]);
  return { all: data, channels };
}

interface ItemProps<T> {
  kind: SavedKind<T>;
  saved: Saved<T>;
  onEdit: () => void;
  onRemoved: () => void;
}

function Item<T extends { name: string }>({ kind, saved, onEdit, onRemoved }: ItemProps<T>) {
  const { t } = useWords();
  const [results, setResults] = useState<TestMessage[] | 'sending' | null>(null);
  const [isAsking, setAsking] = useState(false);
  const [error, setError] = useState<string>();
  const path = `${kind.path}/${segment(saved.id)}`;
  const fail = (problem: unknown) => {
    setResults(null);
    setError(messageOf(problem));
  };
  const test = () => {
    if (results === 'sending') return;
    setResults('sending');
    setError(undefined);
    const options = { method: 'POST', timeoutMs: TEST_TIMEOUT_MS } as const;
    call<{ data: TestMessage[] }>(`${path}/test`, options).then(
      ({ data }) => setResults(data),
      fail,
    );
  };
  const remove = () =>
    isAsking ? void call(path, { method: 'DELETE' }).then(onRemoved, fail) : setAsking(true);
  return (
    <li aria-label={saved.settings.name}>
      <h3>{saved.settings.name}</h3>
      <p className="quiet">{kind.describe(saved.settings)}</p>
      {saved.by && <p className="quiet">{t('notice.by', { user: saved.by })}</p>}
      <div className="tools">
        <button type="button" onClick={onEdit}>
          {t('notice.edit')}
        </button>
        <button type="button" onClick={test}>
          {t(`${kind.texts}.test`)}
        </button>
        <button
          type="button"
          className={isAsking ? 'primary dangerous' : undefined}
          onClick={remove}
          onBlur={() => setAsking(false)}
        >
          {t(isAsking ? 'notice.remove.sure' : 'notice.remove')}
        </button>
      </div>
      <div role="status">
        {results === 'sending' ? t('notice.sending') : <Results all={results ?? saved.failures} />}
      </div>
      {results && kind.Effect && <kind.Effect value={saved.settings} />}
      <ErrorText text={error} />
    </li>
  );
}

function Results({ all }: { all: TestMessage[] }) {
  const { t } = useWords();
  return all.map(({ recipient, error }, at) => (
    <p key={at} className={error ? 'error' : undefined}>
      {t(error ? 'notice.failed' : 'notice.sent', { name: recipientInWords(recipient, t) })}
      {error && <NodeWords texts={[error]} />}
    </p>
  ));
}

interface EditorProps<T> {
  kind: SavedKind<T>;
  edited: Edited<T>;
  taken: ReadonlySet<string>;
  channels: Channels;
  onDone: () => void;
}

function Editor<T extends { name: string }>(props: EditorProps<T>) {
  const { kind, edited, taken, channels, onDone } = props;
  const { t } = useWords();
  const [value, setValue] = useState(edited.settings);
  const [problem, setProblem] = useState<unknown>(null);
  const onChange = (changes: Partial<T>) => setValue((last) => ({ ...last, ...changes }));
  const save = () => {
    const id =
      edited.id ??
      slug(
        `${kind.texts === 'mail' ? 'report' : 'rule'} ${value.name}`.slice(0, ID_CHARS_MAX),
        taken,
      );
    call(`${kind.path}/${segment(id)}`, { method: 'PUT', body: value }).then(onDone, setProblem);
  };
  const label = problem instanceof Refused ? labelOf(problem.field) : undefined;
  return (
    <form
      className="saved-form"
      onSubmit={(event) => {
        event.preventDefault();
        save();
      }}
    >
      <label className="field">
        {t('rule.name')}
        <input
          required
          maxLength={100}
          value={value.name}
          onChange={({ target }) => setValue({ ...value, name: target.value })}
        />
      </label>
      <kind.Form value={value} channels={channels} onChange={onChange} />
      <footer>
        {kind.Effect && <kind.Effect value={value} />}
        {problem !== null && (
          <p className="error" role="alert">
            {label ? t('notice.wrong', { field: t(label) }) : t('notice.notSaved')}
            <NodeWords texts={[messageOf(problem)]} />
          </p>
        )}
        <button type="button" onClick={onDone}>
          {t('cancel')}
        </button>
        <button type="submit" className="primary">
          {t('fence.save')}
        </button>
      </footer>
    </form>
  );
}

// Imports a CSV or XLSX file. The node reads it anew after each choice, and stores it at the end.

import { keepPreviousData, useMutation, useQuery } from '@tanstack/react-query';
import { type ReactNode, useId, useRef, useState } from 'react';
import { createPortal } from 'react-dom';

import { Refused, call } from '../api/client';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { Icon } from '../ui/Icon';
import { NodeWords } from '../ui/messages';
import { Layout } from './Layout';
import { Questions } from './Questions';
import { type ChoiceProps, type Choices, type FilePreview, queryOf } from './choices';
import './files.css';

const IMPORT_TIMEOUT_MS = 60_000;

interface Props<T> extends Pick<ChoiceProps, 'labels'> {
  path: 'vehicles' | 'users';
  tenant?: string;
  /** The effect that the import will have. */
  summary: (trial: T) => string;
  onDone: (result: T) => Promise<void> | void;
  /** Further fields and notes of the dialog. */
  children?: ReactNode;
}

export function FileImport<T extends { preview?: FilePreview }>(props: Props<T>) {
  const { t } = useWords();
  const input = useRef<HTMLInputElement>(null);
  const [file, setFile] = useState<File>();
  return (
    <>
      <button type="button" onClick={() => input.current!.click()}>
        <Icon name="table" size={18} /> {t('table.import')}
      </button>
      <input
        ref={input}
        hidden
        type="file"
        accept=".csv,.tsv,.txt,.xlsx"
        onChange={({ target }) => {
          setFile(target.files?.[0]);
          // A corrected file has the same name, and must count as a new choice.
          target.value = '';
        }}
      />
      {/* Outside the page, whose styles would turn the table into cards on a phone. */}
      {file &&
        createPortal(
          <Preview {...props} file={file} onClose={() => setFile(undefined)} />,
          document.body,
        )}
    </>
  );
}

function Preview<T extends { preview?: FilePreview }>(
  props: Props<T> & { file: File; onClose: () => void },
) {
  const { path, labels, file, onClose } = props;
  const { t } = useWords();
  const [choices, setChoices] = useState<Choices>({});
  const query = queryOf(choices, props.tenant);
  const options = { method: 'POST', body: file, timeoutMs: IMPORT_TIMEOUT_MS } as const;
  const trial = useQuery({
    queryKey: ['file', useId(), query],
    queryFn: ({ signal }) => call<T>(`${path}?dry_run=true&${query}`, { ...options, signal }),
    placeholderData: keepPreviousData,
  });
  const store = useMutation({
    mutationFn: async () => props.onDone(await call<T>(`${path}?${query}`, options)),
    onSuccess: onClose,
    networkMode: 'always',
  });
  const preview = trial.data?.preview;
  const objection = preview?.mistake_count ? t('file.unsettled') : undefined;
  const isBusy = trial.isFetching || store.isPending;
  const problem = trial.error ?? store.error;
  const shown = preview && { preview, labels, choices, onChange: setChoices };
  return (
    <Dialog title={file.name} onClose={onClose}>
      <div className="file-import">
        {props.children}
        {shown && <Questions {...shown} />}
        {problem && <Failure problem={problem} />}
        {shown && <Layout {...shown} />}
        <footer>
          <p role="status">
            {isBusy ? t('loading') : (objection ?? (trial.data && props.summary(trial.data)))}
          </p>
          {Object.keys(choices).length > 0 && (
            <button type="button" onClick={() => setChoices({})}>
              {t('file.reset')}
            </button>
          )}
          <button
            type="button"
            className="primary"
            disabled={isBusy || !preview || Boolean(objection)}
            onClick={() => store.mutate()}
          >
            {t('file.import')}
          </button>
        </footer>
      </div>
    </Dialog>
  );
}

function Failure({ problem }: { problem: Error }) {
  const { t } = useWords();
  const isOld =
    problem instanceof Refused && (problem.field === 'dry_run' || problem.status === 405);
  return (
    <p className="error" role="alert">
      {t(isOld ? 'file.oldNode' : 'table.failed')}
      <NodeWords texts={[problem.message]} />
    </p>
  );
}

// Fences from a file of another program: shown on the map, tried, and then stored all or not at
// all.

import { useEffect, useMemo, useState } from 'react';

import { useRead } from '../api/queries';
import { useShared } from '../context';
import { boxAround, positionsOf } from '../geo/geo';
import { go, link } from '../route';
import { useWords } from '../settings';
import { BackTitle } from '../ui/BackTitle';
import { ErrorText, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { Consequences } from './FenceEditor';
import { type FenceFile, isDrawable, readFile } from './file';
import { type Outcome, type Put, put } from './trial';

export function FileImport() {
  const { session } = useShared();
  const { t } = useWords();
  const stored = useValue(session.fences);
  const [file, setFile] = useState<FenceFile | null>(null);
  // Tells the chosen files apart, since a file cannot be part of the key of a query.
  const [fileNumber, setFileNumber] = useState(0);
  const [idProperty, setIdProperty] = useState('');
  const [replacesAll, setReplacesAll] = useState(false);
  const wanted = useMemo<Put | null>(
    () => file && { body: file.body, fences: file.fences, idProperty, replacesAll },
    [file, idProperty, replacesAll],
  );
  const { outcome, error, store } = useImport(wanted, fileNumber);
  const choose = async (chosen: File) => {
    const read = readFile(chosen.name, await chosen.text(), chosen);
    setIdProperty(read.needsIds ? (read.idProperties[0] ?? '') : '');
    setFile(read);
    setFileNumber((last) => last + 1);
  };
  return (
    <div className="details">
      <BackTitle href={link('fences')} back={t('fence.back')} title={t('import.title')} />
      <p>{t('import.how')}</p>
      <input
        type="file"
        accept=".geojson,.json,.kml"
        aria-label={t('import.title')}
        onChange={({ target }) => target.files?.[0] && void choose(target.files[0])}
      />
      {file?.needsIds && file.idProperties.length > 0 && (
        <label className="field">
          {t('import.ids')}
          <select value={idProperty} onChange={({ target }) => setIdProperty(target.value)}>
            {file.idProperties.map((name) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        </label>
      )}
      {file && (
        <label className="check">
          <input
            type="checkbox"
            checked={replacesAll}
            onChange={({ target }) => setReplacesAll(target.checked)}
          />{' '}
          {t('import.replace', { count: stored.length })}
        </label>
      )}
      <Consequences outcome={outcome} />
      <ErrorText text={error} />
      <footer>
        <button type="button" className="primary" disabled={!store} onClick={() => void store?.()}>
          {t('import.store', { count: outcome?.count ?? 0 })}
        </button>
      </footer>
    </div>
  );
}

/** The result of trying or storing a file. */
interface Attempt {
  of?: Put;
  outcome?: Outcome;
  error?: string;
}

/** Tries the file, shows it on the map, and stores it if it has no mistake. */
function useImport(wanted: Put | null, fileNumber: number) {
  const { session, map } = useShared();
  const stored = useValue(session.fences);
  const trial = useRead<Attempt>({
    queryKey: ['file trial', fileNumber, wanted?.idProperty, wanted?.replacesAll],
    queryFn: async ({ signal }) => ({ of: wanted!, outcome: await put(wanted!, true, signal) }),
    enabled: wanted !== null,
  });
  const [unstored, setUnstored] = useState<Attempt>({});
  const result = unstored.of === wanted ? unstored : { ...trial.data, error: trial.error };
  useEffect(() => {
    const drawable = wanted?.fences.filter((fence) => isDrawable(fence?.geometry));
    if (!map || !drawable?.length) return;
    map.setPreview(wanted?.replacesAll ? drawable : [...stored, ...drawable]);
    map.fit(boxAround(drawable.flatMap((fence) => positionsOf(fence.geometry))));
    return () => map.setPreview(null);
  }, [map, wanted, stored]);
  // A result of the file before says nothing about this one.
  const outcome = result.of === wanted ? (result.outcome ?? null) : null;
  useEffect(() => {
    map?.setMistakes(outcome?.mistake?.at ?? []);
    return () => map?.setMistakes([]);
  }, [map, outcome]);
  const store = async () => {
    try {
      const done = await put(wanted!, false);
      if (done.mistake) return setUnstored({ of: wanted!, outcome: done });
      session.refreshAll();
      go(link('fences'));
    } catch (problem) {
      setUnstored({ of: wanted!, outcome: outcome!, error: messageOf(problem) });
    }
  };
  return { outcome, error: result.error, store: outcome && !outcome.mistake ? store : null };
}

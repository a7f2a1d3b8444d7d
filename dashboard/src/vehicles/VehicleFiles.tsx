// Imports and exports the descriptions of all vehicles as a table.

import { useState } from 'react';

import { Refused, call, download } from '../api/client';
import type { ImportedVehicles } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { link } from '../route';
import { useWords } from '../settings';
import { BackTitle } from '../ui/BackTitle';
import { Icon } from '../ui/Icon';
import { ErrorText, NodeWords, messageOf } from '../ui/messages';
import { save } from '../ui/save';
import { CHANGE_TIMEOUT_MS, readDescriptions } from './descriptions';
import { mistakesInWords } from './mistakes';

type Result = { imported: ImportedVehicles } | { problem: unknown };

export function VehicleFiles() {
  const { session } = useShared();
  const { t, language } = useWords();
  const mayImport = useMay('dispatcher');
  const [result, setResult] = useState<Result | 'busy'>();
  const importFile = async (input: HTMLInputElement) => {
    const body = input.files?.[0];
    if (!body) return;
    setResult('busy');
    try {
      const options = { method: 'POST', body, timeoutMs: CHANGE_TIMEOUT_MS } as const;
      const imported = await call<ImportedVehicles>('vehicles', options);
      await readDescriptions(session.fleet);
      setResult({ imported });
    } catch (problem) {
      setResult({ problem });
    }
    // The corrected file has the same name, and must count as a new choice.
    input.value = '';
  };
  // Spreadsheets expect semicolons where numbers have a decimal comma.
  const separator = language === 'en' ? 'comma' : 'semicolon';
  const exportFile = () =>
    download(`vehicles.csv?separator=${separator}`).then(
      (file) => save(file, 'vehicles.csv'),
      (problem: unknown) => setResult({ problem }),
    );
  return (
    <div className="details">
      <BackTitle href={link('fleet')} back={t('fleet.back')} title={t('table.title')} />
      <p>
        <button type="button" onClick={() => void exportFile()}>
          <Icon name="download" size={18} /> {t('table.export')}
        </button>
      </p>
      {mayImport && (
        <>
          <p>{t('table.how')}</p>
          <pre>{'device,name,plate,group\nvan-7,Van 7,ABC-123,North'}</pre>
          <p className="quiet">{t('table.rule')}</p>
          <label className="field">
            {t('table.import')}
            <input
              type="file"
              accept=".csv,.tsv,.txt"
              onChange={({ target }) => void importFile(target)}
            />
          </label>
        </>
      )}
      {result === 'busy' ? (
        <progress aria-label={t('loading')} />
      ) : (
        result && <Outcome {...result} />
      )}
    </div>
  );
}

function Outcome(result: Result) {
  const { t } = useWords();
  if ('imported' in result) {
    const { ignored_columns: ignored, ...counts } = result.imported;
    return (
      <p role="status">
        {t('table.imported', counts)}
        {ignored.length > 0 && ` ${t('table.ignored', { names: ignored.join(', ') })}`}
      </p>
    );
  }
  const { problem } = result;
  const lines = problem instanceof Refused ? mistakesInWords(problem.document, t) : [];
  return (
    <>
      <ErrorText text={t(lines.length ? 'table.refused' : 'table.failed')} />
      {!lines.length && <NodeWords texts={[messageOf(problem)]} />}
      <ul className="lines">
        {lines.map((line, at) => (
          <li key={at}>{line}</li>
        ))}
      </ul>
    </>
  );
}

// Imports and exports the descriptions of all vehicles as a table.

import { useState } from 'react';

import { download } from '../api/client';
import type { ImportedVehicles } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { FileImport } from '../files/FileImport';
import { csvLines } from '../files/csv';
import { csvMarksOf } from '../i18n/locale';
import { link } from '../route';
import { useWords } from '../settings';
import { BackTitle } from '../ui/BackTitle';
import { Icon } from '../ui/Icon';
import { ErrorText, messageOf } from '../ui/messages';
import { save } from '../ui/save';
import { readDescriptions } from './descriptions';

const COLUMNS = ['device', 'name', 'plate', 'group', 'driver', 'icon', 'notes', 'region'] as const;

export function VehicleFiles() {
  const { session } = useShared();
  const { t, locale } = useWords();
  const mayImport = useMay('dispatcher');
  const [done, setDone] = useState('');
  const [error, setError] = useState('');
  const labels = Object.fromEntries(COLUMNS.map((name) => [name, t(`about.${name}`)]));
  const counted = ({ added, changed, unchanged }: ImportedVehicles) =>
    t('file.counts', { added, changed, unchanged });
  const summary = (trial: ImportedVehicles) => {
    const all = trial.added + trial.changed + trial.unchanged;
    return `${counted(trial)} ${t('file.known', { count: trial.known_devices ?? 0, all })}`;
  };
  const finish = async (result: ImportedVehicles) => {
    await readDescriptions(session.fleet);
    setDone(`${t('table.imported')} ${counted(result)}`);
  };
  const exportFile = () => {
    setError('');
    saveVehicles(labels, locale).catch((problem: unknown) => setError(messageOf(problem)));
  };
  return (
    <div className="details">
      <BackTitle href={link('fleet')} back={t('fleet.back')} title={t('table.title')} />
      {mayImport && (
        <>
          <p>{t('table.how')}</p>
          <FileImport path="vehicles" labels={labels} summary={summary} onDone={finish}>
            <p className="quiet">{t('table.rule')}</p>
          </FileImport>
        </>
      )}
      <button type="button" onClick={exportFile}>
        <Icon name="download" size={18} /> {t('table.export')}
      </button>
      <p role="status">{done}</p>
      <ErrorText text={error} />
    </div>
  );
}

/** Saves the file of the node with `labels` as its titles. The import reads these, too. */
async function saveVehicles(labels: Record<string, string>, locale: string): Promise<void> {
  const { separator } = csvMarksOf(locale);
  const file = await download(
    `vehicles.csv?separator=${separator === ',' ? 'comma' : 'semicolon'}`,
  );
  const text = (await file.text()).replace(/^.*\r\n/, (header) => {
    const names = header.trim().split(separator);
    return csvLines([names.map((name) => labels[name] ?? name)], locale);
  });
  save(new Blob([text], { type: 'text/csv' }), 'vehicles.csv');
}

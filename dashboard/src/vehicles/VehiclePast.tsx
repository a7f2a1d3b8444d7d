// The parts of the form of a vehicle that concern its past.

import { useState } from 'react';

import { useRead } from '../api/queries';
import { EARLIEST_DATE } from '../i18n/calendar';
import { useWords } from '../settings';
import { useNow } from '../ui/clock';
import { ErrorText } from '../ui/messages';
import './VehiclePast.css';
import { type DeviceName, pathOf, readEarlier } from './descriptions';
import { DATED_FIELDS, type EarlierVehicle, VALIDITIES, localTimeOf } from './validity';

export function ValidityFields() {
  const { t } = useWords();
  const [validity, setValidity] = useState<(typeof VALIDITIES)[number]>('now');
  return (
    <>
      <label className="field">
        {t('validity.title')}
        <select
          name="validity"
          value={validity}
          onChange={({ target }) => setValidity(VALIDITIES[target.selectedIndex]!)}
        >
          {VALIDITIES.map((one) => (
            <option key={one} value={one}>
              {t(`validity.${one}`)}
            </option>
          ))}
        </select>
      </label>
      {validity === 'period' && <PeriodFields />}
      <small className="quiet">{t(`validity.${validity}.hint`)}</small>
    </>
  );
}

export function PeriodFields({ earlier }: { earlier?: EarlierVehicle }) {
  const { t, zone } = useWords();
  const now = localTimeOf(useNow(), zone);
  return (
    <div className="fields validity-times">
      {(['since', 'until'] as const).map((name) => (
        <label key={name} className="field">
          {t(`validity.${name}`)}
          <input
            type="datetime-local"
            name={name}
            min={`${EARLIEST_DATE}T00:00`}
            max={now}
            required={earlier ? earlier[name] > 0 : name === 'since'}
            defaultValue={localTimeOf(earlier?.[name], zone)}
          />
        </label>
      ))}
    </div>
  );
}

interface ListProps {
  of: DeviceName;
  onCorrect: (earlier: EarlierVehicle) => void;
}

export function EarlierList({ of, onCorrect }: ListProps) {
  const { t, format } = useWords();
  const path = pathOf(of, '/earlier');
  const { data, error } = useRead({
    queryKey: [path],
    queryFn: ({ signal }) => readEarlier(of, signal),
  });
  if (!data?.length) return <ErrorText text={error} />;
  const namesOf = ({ vehicle }: EarlierVehicle) =>
    DATED_FIELDS.flatMap((field) => vehicle[field] ?? []).join(' · ') || t('validity.none');
  const timesOf = ({ since, until }: EarlierVehicle) =>
    since
      ? `${format.dateAndTime(since)} – ${format.time(until, since)}`
      : `${t('validity.until')} ${format.dateAndTime(until)}`;
  return (
    <details className="earlier-vehicles">
      <summary>{t('validity.earlier', { count: data.length })}</summary>
      <ul>
        {data.map((earlier) => (
          <li key={earlier.until}>
            <span>
              {namesOf(earlier)}
              <small className="quiet">{timesOf(earlier)}</small>
            </span>
            <button type="button" className="small" onClick={() => onCorrect(earlier)}>
              {t('validity.correct')}
            </button>
          </li>
        ))}
      </ul>
    </details>
  );
}

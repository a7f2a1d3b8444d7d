// The form of a report: its kind, its period, its vehicles and its fence.

import { useId, useMemo, useState } from 'react';

import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { search } from '../fleet/fleet';
import { dateOf } from '../i18n/calendar';
import { useWords } from '../settings';
import { DateInput } from '../ui/DateInput';
import { Icon } from '../ui/Icon';
import { SearchField } from '../ui/SearchField';
import { useNow } from '../ui/clock';
import { useValue } from '../ui/observable';
import { GroupSelect } from '../vehicles/GroupSelect';
import { PERIODS, type PeriodName, REPORTS, type ReportRequest, daysOf } from './request';

/** Vehicles that are offered at once. The search finds the others. */
const OFFERED_MAX = 8;

interface Props {
  request: ReportRequest;
  onChange: (changes: Partial<ReportRequest>) => void;
}

export function Choices({ request, onChange }: Props) {
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  const count = [request.group, request.driver, request.fence, ...request.vehicles].filter(
    Boolean,
  ).length;
  return (
    <div className="choices">
      <div className="chips" role="group" aria-label={t('report.kind')}>
        {REPORTS.map((name) => (
          <button
            key={name}
            type="button"
            aria-pressed={name === request.name}
            onClick={() => onChange({ name })}
          >
            {t(`report.${name}`)}
          </button>
        ))}
      </div>
      <button
        type="button"
        className="phone-only"
        aria-expanded={isOpen}
        onClick={() => setOpen(!isOpen)}
      >
        {t('report.filters')}
        {count > 0 && ` (${count})`} <Icon name="next" size={16} />
      </button>
      <Filters request={request} onChange={onChange} />
    </div>
  );
}

function Filters({ request, onChange }: Props) {
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences);
  return (
    <div className="choices">
      <div className="fields">
        <Days request={request} onChange={onChange} />
        <GroupSelect
          value={request.group}
          none={t('group.all')}
          onChange={(group) => onChange({ group, vehicles: [] })}
        />
        <DriverSelect request={request} onChange={onChange} />
        <label className="field">
          {t('report.fence')}
          <select
            value={request.fence}
            onChange={({ target }) => onChange({ fence: target.value })}
          >
            <option value="">{t('report.anywhere')}</option>
            {fences.map((fence) => (
              <option key={idOf(fence)} value={idOf(fence)}>
                {nameOf(fence)}
              </option>
            ))}
          </select>
        </label>
      </div>
      <Vehicles
        chosen={request.vehicles}
        onChange={(vehicles) => onChange({ vehicles, group: '' })}
        group={request.group}
      />
    </div>
  );
}

/** It offers the present drivers. The report by driver leads to the others. */
function DriverSelect({ request: { driver }, onChange }: Props) {
  const { session } = useShared();
  const { t } = useWords();
  const { descriptions } = useValue(session.fleet.snapshot);
  const offered = useMemo(() => {
    const all = new Set([driver, ...[...descriptions.values()].map((one) => one.driver ?? '')]);
    return [...all].filter(Boolean).sort(new Intl.Collator(undefined, { numeric: true }).compare);
  }, [descriptions, driver]);
  if (!offered.length) return null;
  return (
    <label className="field">
      {t('about.driver')}
      <select value={driver} onChange={({ target }) => onChange({ driver: target.value })}>
        <option value="">{t('report.allDrivers')}</option>
        {offered.map((name) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
    </label>
  );
}

function Days({ request: { from, to }, onChange }: Props) {
  const { t, zone } = useWords();
  const today = dateOf(useNow(), zone);
  const isChosen = (period: PeriodName) => {
    const days = daysOf(period, today);
    return days.from === from && days.to === to;
  };
  return (
    <>
      <label className="field">
        {t('report.period')}
        <select
          value={PERIODS.find(isChosen) ?? ''}
          onChange={({ target }) => onChange(daysOf(target.value as PeriodName, today))}
        >
          {PERIODS.map((period) => (
            <option key={period} value={period}>
              {t(`period.${period}`)}
            </option>
          ))}
          <option value="" disabled>
            {t('period.other')}
          </option>
        </select>
      </label>
      <label className="field">
        {t('report.from')}
        <DateInput
          value={from}
          onChange={(day) => onChange({ from: day, to: day > to ? day : to })}
        />
      </label>
      <label className="field">
        {t('report.to')}
        <DateInput
          value={to}
          onChange={(day) => onChange({ from: day < from ? day : from, to: day })}
        />
      </label>
    </>
  );
}

interface VehiclesProps {
  chosen: string[];
  group: string;
  onChange: (keys: string[]) => void;
}

function Vehicles({ chosen, group, onChange }: VehiclesProps) {
  const { session } = useShared();
  const { t } = useWords();
  const id = useId();
  const [text, setText] = useState('');
  const snapshot = useValue(session.fleet.snapshot);
  const found = search(snapshot, text, null);
  const offered = found.slice(0, OFFERED_MAX);
  const toggle = (key: string) =>
    onChange(chosen.includes(key) ? chosen.filter((one) => one !== key) : [...chosen, key]);
  return (
    <div className="field" role="group" aria-labelledby={id}>
      <span id={id}>{t('report.vehicles')}</span>
      <div className="tools">
        <SearchField
          label={t('report.search')}
          value={text}
          onChange={setText}
          onEnter={() => found.length === 1 && toggle(found[0]!)}
        />
        <button
          type="button"
          className="chip"
          aria-pressed={!chosen.length && !group}
          onClick={() => onChange([])}
        >
          {t('report.all')}
        </button>
        {[...new Set([...offered, ...chosen])].map((key) => (
          <button
            key={key}
            type="button"
            className="chip"
            aria-pressed={chosen.includes(key)}
            onClick={() => toggle(key)}
          >
            {chosen.includes(key) && <Icon name="good" size={16} />}{' '}
            {snapshot.descriptions.get(key)?.name ?? key}
          </button>
        ))}
        {found.length > OFFERED_MAX && (
          <span className="quiet">{t('report.more', { count: found.length - OFFERED_MAX })}</span>
        )}
      </div>
    </div>
  );
}

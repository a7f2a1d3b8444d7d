// The button that opens the reports by mail, and their form.

import { useState } from 'react';

import type { ReportSchedule } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { REPORTS, type ReportRequest } from '../reports/request';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import { type FormProps, SavedDialog, type SavedKind } from './SavedDialog';
import { ListField, Select, TimeField, VehicleFields, WordingFields } from './fields';
import { newSchedule } from './settings';

/** A new schedule begins with the choices of `shown`. */
export function ReportMail({ shown }: { shown: ReportRequest }) {
  const words = useWords();
  const { t } = words;
  const [isOpen, setOpen] = useState(false);
  if (!useMay('dispatcher')) return null;
  const kind: SavedKind<ReportSchedule> = {
    path: 'report-schedules',
    texts: 'mail',
    create: ({ mail }) => (mail ? newSchedule(words, shown) : null),
    describe: ({ report, every, at, time_zone: zone, recipients }) =>
      t(`mail.${every}.summary`, {
        report: t(`report.${report}`),
        time: at,
        zone,
        names: recipients.join(', '),
      }),
    Form: ScheduleForm,
  };
  return (
    <div className="tools outputs">
      <button type="button" onClick={() => setOpen(true)}>
        {t('mail.title')}
      </button>
      {isOpen && <SavedDialog kind={kind} onClose={() => setOpen(false)} />}
    </div>
  );
}

function ScheduleForm({ value, onChange }: FormProps<ReportSchedule>) {
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences).map((fence) => [idOf(fence), nameOf(fence)] as const);
  return (
    <>
      <ListField
        label={t('mail.recipients')}
        required
        inputMode="email"
        value={value.recipients}
        onChange={(recipients) => onChange({ recipients })}
      />
      <div className="fields">
        <Select
          label={t('mail.every')}
          value={value.every}
          options={(['day', 'week'] as const).map((one) => [one, t(`mail.${one}`)])}
          onChange={(every) => onChange({ every })}
        />
        <TimeField label={t('mail.at')} value={value.at} onChange={(at) => onChange({ at })} />
      </div>
      <small className="quiet">{t(`mail.${value.every}.hint`)}</small>
      <div className="fields">
        <Select
          label={t('report.kind')}
          value={value.report}
          options={REPORTS.map((name) => [name, t(`report.${name}`)])}
          onChange={(report) => onChange({ report })}
        />
        <Select
          label={t('report.fence')}
          value={value.fence}
          options={[['', t('report.anywhere')], ...fences]}
          onChange={(fence) => onChange({ fence })}
        />
      </div>
      <VehicleFields value={value} onChange={onChange} />
      <WordingFields value={value} onChange={onChange} />
    </>
  );
}

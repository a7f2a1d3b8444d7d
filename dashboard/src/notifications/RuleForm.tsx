// The form of a rule: its alerts, its recipients, and the times of its messages.

import type { ReactNode } from 'react';

import { TYPES } from '../alerts/words';
import type { AlertRule } from '../api/types';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useValue } from '../ui/observable';
import { Recipients, offeredBy } from './Recipients';
import type { FormProps } from './SavedDialog';
import { Select, TimeField, VehicleFields, WordingFields } from './fields';

const INTERVALS_S = [10, 60, 300, 900, 3600, 4 * 3600, 86_400];
const PATIENCES_S = [60, 300, 600, 900, 1800, 3600, 4 * 3600];
/** 1 is Monday, as the first of January 2024 was. */
const WEEKDAYS = [1, 2, 3, 4, 5, 6, 7];

export function RuleForm(props: FormProps<AlertRule>) {
  const { value, channels, onChange } = props;
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences);
  return (
    <>
      <fieldset>
        <legend>{t('notice.which')}</legend>
        <Several
          label={t('notice.types')}
          value={value.types}
          options={Object.values(TYPES).flatMap((types) =>
            types.map((type) => [type, t(`type.${type}`)] as const),
          )}
          onChange={(types) => onChange({ types })}
        />
        <Several
          label={t('notice.fences')}
          value={value.fences}
          options={fences.map((fence) => [idOf(fence), nameOf(fence)])}
          onChange={(ids) => onChange({ fences: ids })}
        />
        <VehicleFields value={value} onChange={onChange} />
      </fieldset>
      <fieldset>
        <legend>{t('notice.recipients')}</legend>
        <Recipients
          value={value.recipients}
          channels={channels}
          onChange={(recipients) => onChange({ recipients })}
        />
        <Seconds
          label={t('notice.interval')}
          value={value.interval_s}
          offered={INTERVALS_S}
          onChange={(seconds) => onChange({ interval_s: seconds })}
        />
        <small className="quiet">{t('notice.interval.hint')}</small>
      </fieldset>
      <Quiet {...props} />
      <Escalation {...props} />
      <WordingFields value={value} onChange={onChange} />
      <Check isOn={value.enabled} onChange={(enabled) => onChange({ enabled })}>
        {t('notice.enabled')}
      </Check>
    </>
  );
}

function Quiet({ value: { quiet }, onChange }: FormProps<AlertRule>) {
  const { t, language } = useWords();
  const names = new Intl.DateTimeFormat(language, { weekday: 'long', timeZone: 'UTC' });
  const toggle = (isOn: boolean) =>
    onChange({ quiet: isOn ? { from: '22:00', to: '06:00' } : null });
  return (
    <fieldset>
      <legend>
        <Check isOn={Boolean(quiet)} onChange={toggle}>
          {t('notice.quiet')}
        </Check>
      </legend>
      {quiet && (
        <>
          <div className="fields">
            {(['from', 'to'] as const).map((end) => (
              <TimeField
                key={end}
                label={t(`notice.quiet.${end}`)}
                value={quiet[end]}
                onChange={(time) => onChange({ quiet: { ...quiet, [end]: time } })}
              />
            ))}
          </div>
          <Several
            label={t('notice.quiet.days')}
            none={t('notice.quiet.noDay')}
            value={(quiet.days ?? []).map(String)}
            options={WEEKDAYS.map((day) => [String(day), names.format(Date.UTC(2024, 0, day))])}
            onChange={(days) => onChange({ quiet: { ...quiet, days: days.map(Number) } })}
          />
          <small className="quiet">{t('notice.quiet.hint')}</small>
        </>
      )}
    </fieldset>
  );
}

function Escalation({ value: { escalation }, channels, onChange }: FormProps<AlertRule>) {
  const { t } = useWords();
  const first = { after_s: 900, recipients: offeredBy(channels).slice(0, 1) };
  return (
    <fieldset>
      <legend>
        <Check
          isOn={Boolean(escalation)}
          onChange={(isOn) => onChange({ escalation: isOn ? first : null })}
        >
          {t('notice.escalation')}
        </Check>
      </legend>
      {escalation && (
        <>
          <Seconds
            label={t('notice.escalation.after')}
            value={escalation.after_s}
            offered={PATIENCES_S}
            onChange={(seconds) => onChange({ escalation: { ...escalation, after_s: seconds } })}
          />
          <Recipients
            value={escalation.recipients}
            channels={channels}
            onChange={(recipients) => onChange({ escalation: { ...escalation, recipients } })}
          />
        </>
      )}
    </fieldset>
  );
}

interface CheckProps {
  isOn: boolean;
  onChange: (isOn: boolean) => void;
  children: ReactNode;
}

function Check({ isOn, onChange, children }: CheckProps) {
  return (
    <label className="check">
      <input type="checkbox" checked={isOn} onChange={({ target }) => onChange(target.checked)} />
      {children}
    </label>
  );
}

interface SecondsProps {
  label: string;
  value: number;
  offered: number[];
  onChange: (seconds: number) => void;
}

function Seconds({ label, value, offered, onChange }: SecondsProps) {
  const { format } = useWords();
  const all = [...new Set([...offered, value])].sort((a, b) => a - b);
  return (
    <Select
      label={label}
      value={String(value)}
      options={all.map((seconds) => [String(seconds), format.duration(1000 * seconds)])}
      onChange={(seconds) => onChange(Number(seconds))}
    />
  );
}

interface SeveralProps {
  label: string;
  /** The meaning of an empty list, if that is not "all". */
  none?: string;
  value: string[];
  options: (readonly [string, string])[];
  onChange: (chosen: string[]) => void;
}

/** A choice of several values: the list adds one, and a click on a chosen one removes it. */
function Several({ label, none, value, options, onChange }: SeveralProps) {
  const { t } = useWords();
  const nameOfValue = (one: string) => options.find(([known]) => known === one)?.[1] ?? one;
  const prompt = value.length ? t('notice.add') : (none ?? t('report.all'));
  return (
    <>
      <Select
        label={label}
        value=""
        options={[['', prompt], ...options.filter(([one]) => !value.includes(one))]}
        onChange={(one) => onChange([...value, one])}
      />
      {value.length > 0 && (
        <div className="chips">
          {value.map((one) => (
            <button
              key={one}
              type="button"
              className="chip"
              aria-label={t('notice.without', { name: nameOfValue(one) })}
              onClick={() => onChange(value.filter((other) => other !== one))}
            >
              {nameOfValue(one)} <Icon name="close" size={14} />
            </button>
          ))}
        </div>
      )}
    </>
  );
}

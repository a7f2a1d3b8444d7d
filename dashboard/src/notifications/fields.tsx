// The fields that the forms of rules and of reports by mail share.

import { type ComponentProps, type ReactNode, useState } from 'react';

import type { AlertRule } from '../api/types';
import { useShared } from '../context';
import { LANGUAGES } from '../i18n/text';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useValue } from '../ui/observable';
import { dayName } from './words';

interface ListProps extends Omit<ComponentProps<'input'>, 'value' | 'onChange'> {
  label: string;
  value: string[];
  onChange: (list: string[]) => void;
}

/** A list with commas between its entries. */
export function ListField({ label, value, onChange, ...attributes }: ListProps) {
  // The typed text: a comma at the end is not in the list.
  const [text, setText] = useState(value.join(', '));
  return (
    <label className="field">
      {label}
      <input
        {...attributes}
        value={text}
        onChange={({ target }) => {
          setText(target.value);
          const parts = target.value.split(',').map((part) => part.trim());
          onChange(parts.filter(Boolean));
        }}
      />
    </label>
  );
}

interface SelectProps<T extends string> {
  label: string;
  value: T;
  /** The values with their names. */
  options: (readonly [T, string])[];
  onChange: (value: T) => void;
}

export function Select<T extends string>({ label, value, options, onChange }: SelectProps<T>) {
  const isListed = options.some(([one]) => one === value);
  return (
    <label className="field">
      {label}
      <select value={value} onChange={({ target }) => onChange(target.value as T)}>
        {(isListed ? options : [[value, value] as const, ...options]).map(([one, name]) => (
          <option key={one} value={one}>
            {name}
          </option>
        ))}
      </select>
    </label>
  );
}

interface TimeProps {
  label: string;
  value: string;
  onChange: (time: string) => void;
}

export function TimeField({ label, value, onChange }: TimeProps) {
  return (
    <label className="field">
      {label}
      <input type="time" required value={value} onChange={({ target }) => onChange(target.value)} />
    </label>
  );
}

interface CheckProps {
  isOn: boolean;
  onChange: (isOn: boolean) => void;
  children: ReactNode;
}

export function Check({ isOn, onChange, children }: CheckProps) {
  return (
    <label className="check">
      <input type="checkbox" checked={isOn} onChange={({ target }) => onChange(target.checked)} />
      {children}
    </label>
  );
}

interface SeveralProps<T> {
  label: string;
  /** The meaning of an empty list, if that is not "all". */
  none?: string;
  value: T[];
  options: (readonly [T, string])[];
  onChange: (chosen: T[]) => void;
}

/** A choice of several values: the list adds one, and a click on a chosen one removes it. */
export function Several<T extends string>({
  label,
  none,
  value,
  options,
  onChange,
}: SeveralProps<T>) {
  const { t } = useWords();
  const nameOfValue = (one: string) => options.find(([known]) => known === one)?.[1] ?? one;
  const prompt = value.length ? t('notice.add') : (none ?? t('report.all'));
  return (
    <div className="several">
      <Select<T | ''>
        label={label}
        value=""
        options={[['', prompt], ...options.filter(([one]) => !value.includes(one))]}
        onChange={(one) => one && onChange([...value, one])}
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
    </div>
  );
}

export function TimeSpan<T extends { from: string; to: string }>({
  value,
  onChange,
}: {
  value: T;
  onChange: (changed: T) => void;
}) {
  const { t } = useWords();
  return (
    <div className="fields">
      {(['from', 'to'] as const).map((end) => (
        <TimeField
          key={end}
          label={t(`notice.quiet.${end}`)}
          value={value[end]}
          onChange={(time) => onChange({ ...value, [end]: time })}
        />
      ))}
    </div>
  );
}

type DaysProps = Omit<SeveralProps<number>, 'options' | 'value'> & { value?: number[] };

export function Days({ value = [], onChange, ...texts }: DaysProps) {
  const { language } = useWords();
  return (
    <Several
      {...texts}
      value={value.map(String)}
      options={[1, 2, 3, 4, 5, 6, 7].map((day) => [String(day), dayName(day, language)])}
      onChange={(days) => onChange(days.map(Number))}
    />
  );
}

interface PartProps<K extends keyof AlertRule> {
  value: Pick<AlertRule, K>;
  onChange: (changes: Partial<Pick<AlertRule, K>>) => void;
}

export function VehicleFields({ value, onChange }: PartProps<'devices' | 'groups' | 'regions'>) {
  const { t } = useWords();
  const { groups } = useValue(useShared().session.fleet.snapshot);
  return (
    <>
      <div className="fields choices">
        <Several
          label={t('notice.groups')}
          value={value.groups}
          options={groups.map((group) => [group, group])}
          onChange={(chosen) => onChange({ groups: chosen })}
        />
        {(['devices', 'regions'] as const).map((name) => (
          <ListField
            key={name}
            label={t(`rule.${name}`)}
            placeholder={t('report.all')}
            value={value[name]}
            onChange={(list) => onChange({ [name]: list })}
          />
        ))}
      </div>
      <small className="quiet">{t('notice.lists')}</small>
    </>
  );
}

export function WordingFields({ value, onChange }: PartProps<'language' | 'units' | 'time_zone'>) {
  const { t } = useWords();
  return (
    <div className="fields">
      <Select
        label={t('settings.language')}
        value={value.language}
        options={Object.entries(LANGUAGES) as [AlertRule['language'], string][]}
        onChange={(language) => onChange({ language })}
      />
      <Select
        label={t('settings.units')}
        value={value.units}
        options={(['metric', 'imperial'] as const).map((one) => [one, t(`units.${one}`)])}
        onChange={(units) => onChange({ units })}
      />
      <Select
        label={t('settings.zone')}
        value={value.time_zone}
        options={Intl.supportedValuesOf('timeZone').map((zone) => [zone, zone])}
        onChange={(zone) => onChange({ time_zone: zone })}
      />
    </div>
  );
}

// The fields that the forms of rules and of reports by mail share.

import { type ComponentProps, useState } from 'react';

import type { AlertRule } from '../api/types';
import { LANGUAGES } from '../i18n/text';
import { useWords } from '../settings';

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

interface PartProps<K extends keyof AlertRule> {
  value: Pick<AlertRule, K>;
  onChange: (changes: Partial<Pick<AlertRule, K>>) => void;
}

export function VehicleFields({ value, onChange }: PartProps<'devices' | 'groups' | 'regions'>) {
  const { t } = useWords();
  const labels = {
    devices: 'rule.devices',
    groups: 'notice.groups',
    regions: 'rule.regions',
  } as const;
  return (
    <>
      <div className="fields">
        {(['devices', 'groups', 'regions'] as const).map((name) => (
          <ListField
            key={name}
            label={t(labels[name])}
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

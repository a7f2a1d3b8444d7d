// The name and the rules of a fence as a form. A mistake stands below its field.

import { type ReactNode, useId } from 'react';

import { MEASURES, type Units } from '../i18n/format';
import type { Translate } from '../i18n/text';
import { useWords } from '../settings';
import { FenceGroups } from './FenceGroups';
import {
  BUFFER_M,
  type Draft,
  RADIUS_M,
  type Schedule,
  type Shape,
  hoursOf,
  zoneOf,
} from './draft';
import type { Mistake } from './mistake';

interface Props {
  draft: Draft;
  id: string;
  /** The name that a new fence gets if its user types none. */
  proposed: string;
  shape: Shape;
  mistake: Mistake | null;
  onChange: (changes: Partial<Draft>, isShown?: boolean) => void;
}

interface FieldProps {
  label: string;
  hint?: string;
  error?: string | undefined;
  children: (attributes: {
    id: string;
    'aria-describedby'?: string;
    'aria-invalid'?: true;
  }) => ReactNode;
}

function Field({ label, hint, error, children }: FieldProps) {
  const id = useId();
  const note = error ?? hint;
  const attributes = {
    id,
    ...(note && { 'aria-describedby': `${id}-note` }),
    ...(error && { 'aria-invalid': true as const }),
  };
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      {children(attributes)}
      {note && (
        <small id={`${id}-note`} className={error ? 'error' : 'quiet'}>
          {note}
        </small>
      )}
    </div>
  );
}

/** Properties that are numbers: the number of the form is `factor` times the stored one. */
const numbers = (t: Translate, units: Units) => {
  const { length, speed } = MEASURES[units];
  const lengthField = (name: 'radius' | 'buffer' | 'hysteresis' | 'accuracy') => ({
    label: t(`rule.${name}`, { unit: t(`unit.${length.name}`) }),
    factor: 1 / length.size,
  });
  return {
    radius_m: lengthField('radius'),
    buffer_m: lengthField('buffer'),
    dwell_s: { label: t('rule.dwell'), factor: 1 / 60 },
    speed_limit_mps: { label: t('rule.speed', { unit: speed.symbol }), factor: 1 / speed.size },
    hysteresis_m: lengthField('hysteresis'),
    confirm_s: { label: t('rule.confirm'), factor: 1 },
    max_accuracy_m: lengthField('accuracy'),
  };
};

interface NumberProps {
  label: string;
  factor: number;
  value: unknown;
  error: string | undefined;
  onChange: (value: number | undefined) => void;
}

function NumberField({ label, factor, value, error, onChange }: NumberProps) {
  const shown = typeof value === 'number' ? Number((value * factor).toFixed(1)) : '';
  const read = (text: string) =>
    text === '' ? undefined : Number((Number(text) / factor).toFixed(4));
  return (
    <Field label={label} error={error}>
      {(attributes) => (
        <input
          {...attributes}
          type="number"
          min="0"
          step="any"
          value={shown}
          onChange={({ target }) => onChange(read(target.value))}
        />
      )}
    </Field>
  );
}

export function Rules({ draft, id, proposed, shape, mistake, onChange }: Props) {
  const { t, units } = useWords();
  const { properties } = draft;
  const errorOf = (property: string) =>
    mistake?.property === property ? mistake.detail : undefined;
  const set = (property: string, value: unknown, isShown = false) =>
    onChange({ properties: { ...properties, [property]: value } }, isShown);
  const fields = numbers(t, units);
  const number = (key: keyof typeof fields) => (
    <NumberField
      key={key}
      {...fields[key]}
      value={properties[key]}
      error={errorOf(key)}
      onChange={(value) => set(key, value)}
    />
  );
  const size = (key: 'radius_m' | 'buffer_m', usual: number) => (
    <NumberField
      {...fields[key]}
      value={key in properties ? properties[key] : usual}
      error={errorOf(key)}
      onChange={(value) => set(key, value, true)}
    />
  );
  const flag = (key: 'place_only' | 'announce', label: string) => (
    <label className="check">
      <input
        type="checkbox"
        checked={properties[key] === true}
        onChange={({ target }) => set(key, target.checked || undefined)}
      />{' '}
      {label}
    </label>
  );
  return (
    <>
      <Field
        label={t('rule.name')}
        error={errorOf('name')}
        hint={draft.stored ? '' : t('rule.id', { id })}
      >
        {(attributes) => (
          <input
            {...attributes}
            name="name"
            required={!proposed}
            placeholder={proposed}
            value={String(properties['name'] ?? '')}
            onChange={({ target }) => set('name', target.value)}
          />
        )}
      </Field>
      {shape === 'circle' && size('radius_m', RADIUS_M)}
      {shape === 'corridor' && size('buffer_m', BUFFER_M)}
      {flag('place_only', t('rule.placeOnly'))}
      {properties['place_only'] !== true && number('dwell_s')}
      {number('speed_limit_mps')}
      <details>
        <summary>{t('rule.more')}</summary>
        <Lists draft={draft} errorOf={errorOf} set={set} />
        {(['hysteresis_m', 'confirm_s', 'max_accuracy_m'] as const).map(number)}
        {flag('announce', t('rule.announce'))}
      </details>
    </>
  );
}

interface ListsProps {
  draft: Draft;
  errorOf: (property: string) => string | undefined;
  set: (property: string, value: unknown) => void;
}

/** The rules that are lists: vehicles, regions, hours. */
function Lists({ draft: { properties }, errorOf, set }: ListsProps) {
  const { t, zone: chosenZone } = useWords();
  const schedule = properties['schedule'] as Schedule | undefined;
  const toList = (text: string, separator: RegExp) =>
    text.split(separator).map((part) => part.trimStart());
  const kept = (list: string[]) => (list.some(Boolean) ? list : undefined);
  const zone = zoneOf(schedule, chosenZone);
  const text = (property: 'devices' | 'regions', label: string, hint: string) => (
    <Field label={label} hint={hint} error={errorOf(property)}>
      {(attributes) => (
        <input
          {...attributes}
          value={((properties[property] as string[] | undefined) ?? []).join(', ')}
          onChange={({ target }) => set(property, kept(toList(target.value, /,/)))}
        />
      )}
    </Field>
  );
  return (
    <>
      <FenceGroups
        value={properties['vehicle_groups']}
        onChange={(groups) => set('vehicle_groups', groups)}
      />
      {text('devices', t('rule.devices'), t('rule.devices.hint'))}
      {text('regions', t('rule.regions'), t('rule.regions.hint'))}
      <Field
        label={t('rule.hours')}
        hint={t('rule.hours.hint', { zone })}
        error={errorOf('schedule')}
      >
        {(attributes) => (
          <textarea
            {...attributes}
            rows={2}
            value={(hoursOf(schedule) ?? []).join('\n')}
            onChange={({ target }) => {
              const hours = kept(toList(target.value, /\n/));
              set('schedule', hours && { time_zone: zone, hours });
            }}
          />
        )}
      </Field>
    </>
  );
}

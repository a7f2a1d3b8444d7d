// The part of a rule's form that selects alerts.

import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import type { FormProps } from './SavedDialog';
import { Check, Days, ListField, Several, TimeSpan, VehicleFields } from './fields';
import type { Rule } from './settings';
import { typeNames } from './words';

const SEVERITIES = ['critical', 'warning', 'info'] as const;

/** A node of release 0.3 refuses these members even if they are empty. */
const unlessEmpty = <T,>(list: T[]) => (list.length ? list : undefined);

export function RuleConditions(props: FormProps<Rule>) {
  const { value, onChange } = props;
  const { t } = useWords();
  const fences = useValue(useShared().session.fences);
  return (
    <>
      <fieldset>
        <legend>{t('notice.which')}</legend>
        <div className="fields choices">
          <Several
            label={t('notice.types')}
            value={value.types}
            options={typeNames(t)}
            onChange={(types) => onChange({ types })}
          />
          <Several
            label={t('notice.severities')}
            value={value.severities ?? []}
            options={SEVERITIES.map((one) => [one, t(`level.${one}`)] as const)}
            onChange={(list) => onChange({ severities: unlessEmpty(list) })}
          />
          <Several
            label={t('notice.fences')}
            value={value.fences}
            options={fences.map((fence) => [idOf(fence), nameOf(fence)])}
            onChange={(ids) => onChange({ fences: ids })}
          />
        </div>
        <div className="fields">
          {(['reasons', 'except_reasons'] as const).map((name) => (
            <ListField
              key={name}
              label={t(`notice.${name}`)}
              value={value[name] ?? []}
              onChange={(list) => onChange({ [name]: unlessEmpty(list) })}
            />
          ))}
        </div>
        <small className="quiet">{t('notice.reasons.hint')}</small>
        <VehicleFields value={value} onChange={onChange} />
      </fieldset>
      <Hours {...props} />
    </>
  );
}

function Hours({ value: { hours, time_zone: zone }, onChange }: FormProps<Rule>) {
  const { t } = useWords();
  const toggle = (isOn: boolean) =>
    onChange({ hours: isOn ? { from: '17:00', to: '08:00' } : undefined });
  return (
    <fieldset>
      <legend>
        <Check isOn={Boolean(hours)} onChange={toggle}>
          {t('notice.hours')}
        </Check>
      </legend>
      {hours && (
        <>
          <TimeSpan value={hours} onChange={(changed) => onChange({ hours: changed })} />
          <div className="fields choices">
            <Days
              label={t('notice.hours.days')}
              value={hours.days}
              onChange={(days) => onChange({ hours: { ...hours, days } })}
            />
            <Days
              label={t('notice.hours.wholeDays')}
              none={t('notice.quiet.noDay')}
              value={hours.whole_days}
              onChange={(days) => onChange({ hours: { ...hours, whole_days: days } })}
            />
          </div>
          <small className="quiet">{t('notice.hours.hint', { zone })}</small>
        </>
      )}
    </fieldset>
  );
}

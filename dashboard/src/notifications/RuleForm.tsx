// The form of a rule: its alerts, its recipients, and the times of its messages.

import { useWords } from '../settings';
import { Recipients, offeredBy } from './Recipients';
import { RuleConditions } from './RuleConditions';
import type { FormProps } from './SavedDialog';
import { Check, Days, Select, TimeSpan, WordingFields } from './fields';
import type { Rule } from './settings';

const INTERVALS_S = [10, 60, 300, 900, 3600, 4 * 3600, 86_400];
const PATIENCES_S = [60, 300, 600, 900, 1800, 3600, 4 * 3600];

export function RuleForm(props: FormProps<Rule>) {
  const { value, channels, onChange } = props;
  const { t } = useWords();
  return (
    <>
      <RuleConditions {...props} />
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

function Quiet({ value: { quiet }, onChange }: FormProps<Rule>) {
  const { t } = useWords();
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
          <TimeSpan value={quiet} onChange={(changed) => onChange({ quiet: changed })} />
          <Days
            label={t('notice.quiet.days')}
            none={t('notice.quiet.noDay')}
            value={quiet.days}
            onChange={(days) => onChange({ quiet: { ...quiet, days } })}
          />
          <small className="quiet">{t('notice.quiet.hint')}</small>
        </>
      )}
    </fieldset>
  );
}

function Escalation({ value: { escalation }, channels, onChange }: FormProps<Rule>) {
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

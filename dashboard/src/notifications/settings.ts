// The settings of rules and of reports by mail, as the forms edit them.

import type { AlertRule, Recipient, ReportSchedule } from '../api/types';
import type { Key } from '../i18n/text';
import type { Words } from '../i18n/words';
import type { ReportRequest } from '../reports/request';

type OptionalMember = 'reasons' | 'except_reasons' | 'severities' | 'hours';
/** The node leaves out these members if they set no condition. */
export type Rule = Omit<AlertRule, OptionalMember> & Partial<Pick<AlertRule, OptionalMember>>;

const common = ({ language, units, zone }: Words) => ({
  name: '',
  devices: [],
  groups: [],
  regions: [],
  language,
  units,
  time_zone: zone,
});

export const newRule = (words: Words, first: Recipient): Rule => ({
  ...common(words),
  enabled: true,
  types: [],
  fences: [],
  recipients: [first],
  interval_s: 300,
  quiet: null,
  escalation: null,
});

/** A schedule for the report that the page shows. */
export const newSchedule = (words: Words, shown: ReportRequest): ReportSchedule => ({
  ...common(words),
  name: words.t('page.reports'),
  report: shown.name,
  devices: shown.vehicles,
  groups: shown.group ? [shown.group] : [],
  fence: shown.fence,
  every: 'day',
  at: '07:00',
  recipients: [],
});

const FIELDS: Record<string, Key> = {
  name: 'rule.name',
  regions: 'rule.regions',
  recipients: 'notice.recipients',
  interval_s: 'notice.interval',
  reasons: 'notice.reasons',
  except_reasons: 'notice.except_reasons',
  hours: 'notice.hours',
  quiet: 'notice.quiet',
  escalation: 'notice.escalation',
  time_zone: 'settings.zone',
  at: 'mail.at',
};

/** The label of the field at a JSON pointer of the node. */
export const labelOf = (pointer = ''): Key | undefined => FIELDS[pointer.split('/')[1] ?? ''];

// A rule in words, for the list of the rules.

import { TYPES } from '../alerts/words';
import type { Recipient } from '../api/types';
import type { Key, Translate } from '../i18n/text';
import type { Words } from '../i18n/words';
import type { Rule } from './settings';

export const typeNames = (t: Translate): (readonly [string, string])[] =>
  Object.values(TYPES).flatMap((types) => types.map((type) => [type, t(`type.${type}`)] as const));

/** 1 is Monday, as the first of January 2024 was. */
export const dayName = (day: number, language: string): string =>
  new Date(2024, 0, day).toLocaleDateString(language, { weekday: 'long' });

export function recipientInWords({ channel, service, to }: Recipient, t: Translate): string {
  const way = channel === 'mail' ? '' : (service ?? t(`notice.${channel}`));
  return [way, to].filter(Boolean).join(': ');
}

/** One line for each setting that the rule has. */
export function ruleInWords(rule: Rule, words: Words, nameOfFence: (id: string) => string): string {
  const { t, format, language } = words;
  const { hours, quiet, escalation } = rule;
  const types = new Map(typeNames(t));
  const days = (list: number[] = []) => [...list].sort().map((day) => dayName(day, language));
  const span = ({ from, to }: { from: string; to: string }) => `${from}–${to} (${rule.time_zone})`;
  const line = (label: Key, values?: string[] | null) =>
    values?.length ? t('notice.setting', { label: t(label), values: values.join(', ') }) : '';
  const sent = (key: Key, recipients: Recipient[], seconds: number) =>
    t(key, {
      names: recipients.map((one) => recipientInWords(one, t)).join(', '),
      duration: format.duration(1000 * seconds),
    });
  const conditions = [
    line(
      'notice.types',
      rule.types.map((type) => types.get(type) ?? type),
    ),
    line(
      'notice.severities',
      rule.severities?.map((one) => t(`level.${one}`)),
    ),
    line('notice.reasons', rule.reasons),
    line('notice.except_reasons', rule.except_reasons),
    line('notice.fences', rule.fences.map(nameOfFence)),
    line('rule.devices', rule.devices),
    line('notice.groups', rule.groups),
    line('rule.regions', rule.regions),
    line('notice.hours', hours && [span(hours)]),
    line('notice.hours.days', days(hours?.days)),
    line('notice.hours.wholeDays', days(hours?.whole_days)),
  ];
  return [
    !rule.enabled && t('notice.isOff'),
    ...(conditions.some(Boolean) ? conditions : [t('notice.everything')]),
    sent('notice.summary', rule.recipients, rule.interval_s),
    quiet && quiet.from !== quiet.to && line('notice.quiet', [span(quiet)]),
    line('notice.quiet.whole', days(quiet?.days)),
    escalation && sent('notice.escalation.summary', escalation.recipients, escalation.after_s),
  ]
    .filter(Boolean)
    .join('\n');
}

// The recipients of a rule: each has a channel, and an address in it.

import type { Channels, Recipient } from '../api/types';
import { user } from '../api/user';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { Select } from './fields';

/** A new recipient in each channel of the node. */
export const offeredBy = ({ mail, browser, services, page }: Channels): Recipient[] => [
  ...(mail ? [{ channel: 'mail', to: '' } as const] : []),
  ...(browser ? [{ channel: 'browser', to: user.get()?.user ?? '' } as const] : []),
  ...services.map(({ name }) => ({ channel: 'service', service: name, to: '' }) as const),
  ...(page ? [{ channel: 'page', to: '' } as const] : []),
];

const keyOf = ({ channel, service }: Recipient) => (service ? `${channel} ${service}` : channel);

interface Props {
  value: Recipient[];
  channels: Channels;
  onChange: (recipients: Recipient[]) => void;
}

export function Recipients({ value, channels, onChange }: Props) {
  const { t } = useWords();
  const offered = offeredBy(channels);
  const put = (at: number, changed: Recipient) =>
    onChange(value.map((one, place) => (place === at ? changed : one)));
  const needsAddress = ({ service }: Recipient) =>
    channels.services.find(({ name }) => name === service)?.needs_address ?? true;
  return (
    <>
      {value.map((recipient, at) => (
        <div key={at} className="recipient">
          <Select
            label={t('notice.channel')}
            value={keyOf(recipient)}
            options={offered.map((one) => [keyOf(one), one.service ?? t(`notice.${one.channel}`)])}
            onChange={(key) => put(at, offered.find((one) => keyOf(one) === key) ?? recipient)}
          />
          {recipient.channel !== 'page' && needsAddress(recipient) && (
            <label className="field">
              {t(`notice.${recipient.channel}.to`)}
              <input
                type={recipient.channel === 'mail' ? 'email' : 'text'}
                // Without a sign-in, browsers have no user.
                required={recipient.channel !== 'browser'}
                value={recipient.to ?? ''}
                onChange={({ target }) => put(at, { ...recipient, to: target.value })}
              />
            </label>
          )}
          {value.length > 1 && (
            <button
              type="button"
              className="plain"
              aria-label={t('notice.removeRecipient')}
              onClick={() => onChange(value.filter((_, place) => place !== at))}
            >
              <Icon name="close" size={18} />
            </button>
          )}
        </div>
      ))}
      {offered[0] && (
        <button type="button" className="chip" onClick={() => onChange([...value, offered[0]!])}>
          <Icon name="plus" size={16} /> {t('notice.addRecipient')}
        </button>
      )}
    </>
  );
}

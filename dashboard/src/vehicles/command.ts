// The limits of a command, and its state in words.

import { call } from '../api/client';
import { useRead } from '../api/queries';
import type { Command, Page } from '../api/types';
import type { Format } from '../i18n/format';
import type { Translate } from '../i18n/text';

const POLL_MS = 2000;
export const EXPIRIES_S = [60, 600, 3600, 86_400, 604_800];
export const USUAL_EXPIRY_S = 3600;
export const NAME_MAX = 64;
export const PAYLOAD_MAX = 1000;

/** The first page of a list, which is read again and again. */
export function usePolledList<T>(path: string) {
  const { data, error, reload } = useRead({
    queryKey: ['polled list', path],
    queryFn: ({ signal }) => call<Page<T>>(path, { signal }),
    refetchInterval: POLL_MS,
  });
  return { list: data?.data, error, reload };
}

export const mayWithdraw = ({ state, has_session, job }: Command) =>
  state === 'queued' && has_session && !job;

/** What has become of a command, and when and by whom it was sent. */
export function commandInWords(command: Command, t: Translate, format: Format) {
  const { state, by } = command;
  const time = format.time(
    command.answered_ts ?? command.delivered_ts ?? command.withdrawn_ts ?? command.expires_ts,
  );
  const sent = { time: format.time(command.sent_ts), user: by ?? '' };
  const note = state === 'queued' && !command.has_session ? ` ${t('command.noSession')}` : '';
  return {
    fate: t(`command.${state}`, { time }) + note,
    origin: t(by ? 'command.sentBy' : 'command.sent', sent),
  };
}

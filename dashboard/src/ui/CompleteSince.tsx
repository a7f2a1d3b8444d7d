// Says that a list lacks the first part of its period.

import { useWords } from '../settings';

export function CompleteSince({ ms }: { ms: number | null | undefined }) {
  const { t, format } = useWords();
  if (typeof ms !== 'number') return null;
  return <p className="quiet">{t('history.since', { time: format.time(ms) })}</p>;
}

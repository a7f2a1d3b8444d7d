// An input for a past day. While its text is no such day, as in the middle of typing, the last one
// still counts.

import { useState } from 'react';

import { EARLIEST_DATE, dateOf, isDate } from '../i18n/calendar';
import { useWords } from '../settings';
import { useNow } from './clock';

interface Props {
  'aria-label'?: string;
  value: string;
  onChange: (date: string) => void;
}

export function DateInput({ value, onChange, ...label }: Props) {
  const today = dateOf(useNow(), useWords().zone);
  const [typed, setTyped] = useState<string | null>(null);
  return (
    <input
      {...label}
      type="date"
      min={EARLIEST_DATE}
      max={today}
      value={typed ?? value}
      onBlur={() => setTyped(null)}
      onChange={({ target }) => {
        const isPast = isDate(target.value) && target.value <= today;
        setTyped(isPast ? null : target.value);
        if (isPast) onChange(target.value);
      }}
    />
  );
}

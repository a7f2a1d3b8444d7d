// The choice of one group of vehicles. A fleet without groups does not have it.

import { useShared } from '../context';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';

interface Props {
  /** Empty for no choice. */
  value: string;
  /** The text for no choice. */
  none: string;
  onChange: (group: string) => void;
}

export function GroupSelect({ value, none, onChange }: Props) {
  const { session } = useShared();
  const { t } = useWords();
  const { groups } = useValue(session.fleet.snapshot);
  if (!groups.length && !value) return null;
  // An address may name a group whose last vehicle has left it.
  const offered = !value || groups.includes(value) ? groups : [value, ...groups];
  return (
    <label className="field">
      <span>{t('about.group')}</span>
      <select value={value} onChange={({ target }) => onChange(target.value)}>
        <option value="">{none}</option>
        {offered.map((group) => (
          <option key={group} value={group}>
            {group}
          </option>
        ))}
      </select>
    </label>
  );
}

// A search field. Its label is read by screen readers, and shown while it is empty.

import { Icon } from './Icon';

interface Props {
  label: string;
  /** Stands in a field that is too narrow for the label. */
  hint?: string;
  value: string;
  onChange: (value: string) => void;
  onEnter?: () => void;
}

export function SearchField({ label, hint = label, value, onChange, onEnter }: Props) {
  return (
    <label className="search">
      <Icon name="search" size={18} />
      <input
        type="search"
        placeholder={hint}
        aria-label={label}
        value={value}
        onChange={({ target }) => onChange(target.value)}
        onKeyDown={({ key }) => key === 'Enter' && onEnter?.()}
      />
    </label>
  );
}

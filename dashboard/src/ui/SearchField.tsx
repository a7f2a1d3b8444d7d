// A search field. Its label is read by screen readers, and shown while it is empty.

import { Icon } from './Icon';

interface Props {
  label: string;
  value: string;
  onChange: (value: string) => void;
  onEnter?: () => void;
}

export function SearchField({ label, value, onChange, onEnter }: Props) {
  return (
    <label className="search">
      <Icon name="search" size={18} />
      <input
        type="search"
        placeholder={label}
        aria-label={label}
        value={value}
        onChange={({ target }) => onChange(target.value)}
        onKeyDown={({ key }) => key === 'Enter' && onEnter?.()}
      />
    </label>
  );
}

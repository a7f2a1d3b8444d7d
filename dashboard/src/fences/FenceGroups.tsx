// The groups of vehicles that a fence applies to.

import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { GroupSelect } from '../vehicles/GroupSelect';

interface Props {
  /** The property `vehicle_groups`. */
  value: unknown;
  onChange: (groups: string[]) => void;
}

export function FenceGroups({ value, onChange }: Props) {
  const { t } = useWords();
  const chosen = Array.isArray(value) ? value.map(String) : [];
  return (
    <>
      <GroupSelect
        value=""
        none={t(chosen.length ? 'group.add' : 'group.all')}
        onChange={(group) => onChange([...new Set([...chosen, group])])}
      />
      {chosen.length > 0 && (
        <div className="tools">
          {t('group.only')}
          {chosen.map((group) => (
            <button
              key={group}
              type="button"
              className="chip"
              aria-label={t('group.remove', { group })}
              onClick={() => onChange(chosen.filter((one) => one !== group))}
            >
              {group} <Icon name="close" size={16} />
            </button>
          ))}
        </div>
      )}
    </>
  );
}

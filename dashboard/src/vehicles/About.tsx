// The description of a vehicle in its details, and the buttons that open its form.

import { useState } from 'react';

import type { DescribedVehicle } from '../api/types';
import { useMay } from '../api/user';
import { go, link } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { VehicleForm } from './VehicleForm';

export function About({ description }: { description: DescribedVehicle | undefined }) {
  const { t } = useWords();
  if (!description) return null;
  const { group, notes } = description;
  const fields = (['plate', 'group', 'driver', 'device'] as const).filter(
    (field) => description[field],
  );
  return (
    <dl className="facts about">
      {fields.map((field) => (
        <div key={field}>
          <dt>{t(`about.${field}`)}</dt>
          <dd>
            {field === 'group' ? (
              <a href={link('fleet', null, `group=${encodeURIComponent(group!)}`)}>{group}</a>
            ) : (
              description[field]
            )}
          </dd>
        </div>
      ))}
      {notes && (
        <div className="notes">
          <dt>{t('about.notes')}</dt>
          <dd>{notes}</dd>
        </div>
      )}
    </dl>
  );
}

/** Without `of`, it adds a vehicle and opens it. */
export function DescribeButton(
  props: Pick<Parameters<typeof VehicleForm>[0], 'of' | 'description'>,
) {
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  if (!useMay('dispatcher')) return null;
  const label = t(props.of ? 'about.edit' : 'about.add');
  return (
    <>
      <button type="button" className="small" onClick={() => setOpen(true)}>
        <Icon name={props.of ? 'edit' : 'plus'} size={18} /> {label}
      </button>
      {isOpen && (
        <VehicleForm
          {...props}
          onClose={() => setOpen(false)}
          onStored={(key) => go(link('fleet', key))}
        />
      )}
    </>
  );
}

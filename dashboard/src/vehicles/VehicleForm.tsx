// A dialog that adds a vehicle, or changes its present or an earlier description.

import { type FormEvent, useId, useState } from 'react';

import type { DescribedVehicle, Description } from '../api/types';
import { user } from '../api/user';
import { useShared } from '../context';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { ErrorText, NodeWords, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { EarlierList, PeriodFields, ValidityFields } from './VehiclePast';
import { type DeviceName, ICONS, storeDescription } from './descriptions';
import { DATED_FIELDS, type EarlierVehicle, pastParameters } from './validity';

/** The limits of the node, characters. */
const LENGTHS = { name: 100, plate: 32, group: 100, driver: 100 } as const;
const ID_MAX = 128;
const NOTES_MAX = 1000;
const BODY_FIELDS = [...DATED_FIELDS, 'icon', 'notes'];

const fieldsOf = (form: HTMLFormElement) =>
  Object.fromEntries(new FormData(form)) as Record<string, string>;

interface Props {
  /** Null for a new vehicle. */
  of: DeviceName | null;
  description?: DescribedVehicle | undefined;
  onClose: () => void;
  onStored?: (key: string) => void;
}

function useStore({ onClose, onStored }: Props) {
  const { session } = useShared();
  const { t } = useWords();
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<{ text: string; detail: string[] }>();
  const store = async (
    name: DeviceName,
    body: Description | null,
    past: Record<string, string>,
  ) => {
    setBusy(true);
    try {
      const key = await storeDescription(session.fleet, name, body, past);
      onClose();
      onStored?.(key);
    } catch (problem) {
      setError({ text: t('about.failed'), detail: [messageOf(problem)] });
      setBusy(false);
    }
  };
  return { store, isBusy, error, setError };
}

export function VehicleForm(props: Props) {
  const { of, description, onClose } = props;
  const { session } = useShared();
  const { t, zone } = useWords();
  const [earlier, setEarlier] = useState<EarlierVehicle>();
  const { store, isBusy, error, setError } = useStore(props);
  const submit = (event: FormEvent<HTMLFormElement>) => {
    event.preventDefault();
    const fields = fieldsOf(event.currentTarget);
    const { device = '', region = '' } = fields;
    const body = Object.fromEntries(BODY_FIELDS.map((field) => [field, fields[field] ?? '']));
    const name = of ?? { device: device.trim(), region: region.trim() };
    const { descriptions } = session.fleet.snapshot.get();
    const isKnown = [name.device, `${name.region}/${name.device}`].some((key) =>
      descriptions.has(key),
    );
    if (!of && isKnown) setError({ text: t('about.exists', { device: name.device }), detail: [] });
    else void store(name, body, pastParameters(fields, { description, earlier }, zone));
  };
  const remove = (name: DeviceName, form: HTMLFormElement) => {
    if (!form.reportValidity()) return;
    const fields = fieldsOf(form);
    const past = pastParameters(fields, { description, earlier }, zone);
    // An empty description removes the names of a time that has ended.
    void store(
      name,
      past['until'] ? {} : null,
      fields['validity'] === 'always' ? { since: '0' } : past,
    );
  };
  return (
    <Dialog title={of ? t('about.of', { device: of.device }) : t('about.add')} onClose={onClose}>
      <form key={earlier?.until} onSubmit={submit}>
        {!of && <DeviceFields />}
        {earlier && <p>{t('validity.correcting')}</p>}
        <DescriptionFields description={earlier?.vehicle ?? description} isPast={!!earlier} />
        {earlier && <PeriodFields earlier={earlier} />}
        {of && !earlier && (
          <>
            <ValidityFields />
            <EarlierList of={of} onCorrect={setEarlier} />
          </>
        )}
        <ErrorText text={error?.text} />
        <NodeWords texts={error?.detail ?? []} />
        <footer>
          {of && description && !earlier && (
            <button
              type="button"
              disabled={isBusy}
              onClick={({ currentTarget }) => remove(of, currentTarget.form!)}
            >
              {t('about.remove')}
            </button>
          )}
          <button type="submit" className="primary" disabled={isBusy}>
            {t('fence.save')}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}

function DeviceFields() {
  const { session } = useShared();
  const { t } = useWords();
  const regions = useValue(user)?.regions;
  const { keyForm } = session.fleet;
  const isRequired = keyForm === 'regions' || Boolean(regions);
  const level = { required: true, maxLength: ID_MAX, pattern: '[^\\/+#]+', autoComplete: 'off' };
  return (
    <div className="fields">
      <label className="field">
        {t('about.device')}
        <input name="device" {...level} />
      </label>
      {(isRequired || keyForm === 'regionsOfTenants') && (
        <label className="field">
          {t('about.region')}
          <input name="region" defaultValue={regions?.[0]} {...level} required={isRequired} />
        </label>
      )}
    </div>
  );
}

interface FieldsProps {
  description: Description | undefined;
  /** An earlier description has no icon and no notes. */
  isPast: boolean;
}

function DescriptionFields({ description, isPast }: FieldsProps) {
  const { session } = useShared();
  const { t } = useWords();
  const groupsId = useId();
  const { groups } = useValue(session.fleet.snapshot);
  return (
    <>
      <div className="fields">
        {DATED_FIELDS.map((field) => (
          <label key={field} className="field">
            {t(`about.${field}`)}
            <input
              name={field}
              defaultValue={description?.[field]}
              maxLength={LENGTHS[field]}
              autoFocus={isPast && field === 'name'}
              list={field === 'group' ? groupsId : undefined}
              autoComplete="off"
            />
          </label>
        ))}
        {!isPast && (
          <label className="field">
            {t('about.icon')}
            <select name="icon" defaultValue={description?.icon}>
              <option value="">{t('icon.none')}</option>
              {ICONS.map((icon) => (
                <option key={icon} value={icon}>
                  {t(`icon.${icon}`)}
                </option>
              ))}
            </select>
          </label>
        )}
      </div>
      <datalist id={groupsId}>
        {groups.map((group) => (
          <option key={group} value={group} />
        ))}
      </datalist>
      {!isPast && (
        <label className="field">
          {t('about.notes')}
          <textarea name="notes" rows={3} maxLength={NOTES_MAX} defaultValue={description?.notes} />
        </label>
      )}
    </>
  );
}

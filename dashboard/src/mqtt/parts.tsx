// Small parts that several views of this page have.

import { type FormEvent, type InputHTMLAttributes, type ReactNode, useId } from 'react';

import type { Key } from '../i18n/text';
import { link } from '../route';
import { useWords } from '../settings';
import type { ShownPayload } from './payload';

type InputProps = { label: string } & InputHTMLAttributes<HTMLInputElement>;

/** A field for a name of MQTT, which a phone must not correct. */
export function Field({ label, ...input }: InputProps) {
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      <input id={id} autoCapitalize="off" autoComplete="off" spellCheck={false} {...input} />
    </div>
  );
}

export function Check({ label, ...input }: InputProps) {
  return (
    <label className="check">
      <input type="checkbox" {...input} /> {label}
    </label>
  );
}

/** Keeps a form on the page, and returns the reader of its fields. */
export function submitted(event: FormEvent<HTMLFormElement>): (name: string) => string {
  event.preventDefault();
  const values = new FormData(event.currentTarget);
  return (name) => String(values.get(name) ?? '');
}

/** Leaves out the facts without a value. */
export function Facts({ facts }: { facts: [Key, ReactNode][] }) {
  const { t } = useWords();
  const known = facts.filter(([, value]) => value !== null && value !== undefined);
  return (
    <dl className="facts mqtt-card">
      {known.map(([name, value]) => (
        <div key={name}>
          <dt>{t(name)}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export const ClientLink = ({ id }: { id: string }) => <a href={link('mqtt', id)}>{id}</a>;

/** `node` is null while the client is away. */
export function ClientState({ node }: { node: number | null }) {
  const { t } = useWords();
  return (
    <span className={node === null ? 'mqtt-state' : 'mqtt-state connected'}>
      {node === null ? t('client.away') : t('client.connected', { node })}
    </span>
  );
}

export function Payload({ text, isBinary }: ShownPayload) {
  const { t } = useWords();
  return (
    <>
      {isBinary && <span className="quiet">{t('mqtt.hexadecimal')} </span>}
      <code>{text}</code>
    </>
  );
}

// An MQTT client in the page: connects as any user, subscribes and publishes.

import { useMutation } from '@tanstack/react-query';
import { type FormEvent, useEffect, useId, useState } from 'react';

import { useShared } from '../context';
import { socketAddresses } from '../live/socket';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { ErrorText } from '../ui/messages';
import { useValue } from '../ui/observable';
import { Table } from './Table';
import { MESSAGES_MAX, type QoS, TestConnection } from './connection';
import { Check, ClientLink, Field, Payload, submitted } from './parts';

interface Props {
  connection: TestConnection;
}

export function TestClient({ isHidden }: { isHidden: boolean }) {
  const [connection] = useState(() => new TestConnection());
  useEffect(() => () => connection.close(), [connection]);
  const isOpen = useValue(connection.state).is === 'open';
  return (
    <section hidden={isHidden}>
      <ConnectForm connection={connection} />
      <fieldset className="mqtt-pair" disabled={!isOpen}>
        <SubscribeForm connection={connection} />
        <PublishForm connection={connection} />
      </fieldset>
      {!isHidden && <Messages connection={connection} />}
    </section>
  );
}

function ConnectForm({ connection }: Props) {
  const { t } = useWords();
  const config = useValue(useShared().session.config);
  const state = useValue(connection.state);
  const urls = config ? socketAddresses(config.dashboard, location) : [];
  const isInUse = state.is === 'open' || state.is === 'connecting';
  const submit = (event: FormEvent<HTMLFormElement>) => {
    const value = submitted(event);
    if (isInUse) return connection.close();
    const [clientId, username, password] = [value('client'), value('user'), value('password')];
    // A token is a password without a user name, which the library sends only beside an empty one.
    void connection.open(urls, { clientId, ...((username || password) && { username, password }) });
  };
  return (
    <form className="mqtt-card" aria-label={t('test.connect')} onSubmit={submit}>
      <div className="mqtt-fields">
        <Field
          label={t('mqtt.user')}
          name="user"
          placeholder={t('mqtt.anonymous')}
          readOnly={isInUse}
        />
        <Field label={t('test.password')} name="password" type="password" readOnly={isInUse} />
        <Field
          label={t('mqtt.clientId')}
          name="client"
          placeholder={t('mqtt.assigned')}
          readOnly={isInUse}
        />
        <button className={isInUse ? '' : 'primary'} disabled={!urls.length}>
          {t(isInUse ? 'do.kick' : 'test.connect')}
        </button>
      </div>
      <p role="status" className="quiet">
        {!isInUse && t(config && !urls.length ? 'test.noListener' : 'test.about')}
        {state.is === 'connecting' && t('test.connecting')}
        {state.is === 'open' && (
          <span className="mqtt-state connected">
            {t('test.connectedAs')} <ClientLink id={state.id} />
          </span>
        )}
      </p>
      {'cause' in state && <ErrorText text={`${t(`test.${state.is}`)} ${state.cause}`} />}
    </form>
  );
}

/** The outcome of the last request of a form to the broker. */
const useRequest = <T,>() =>
  useMutation({ networkMode: 'always', mutationFn: (send: () => Promise<T>) => send() });

function QosField() {
  const { t } = useWords();
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{t('mqtt.qos')}</label>
      <select id={id} name="qos" defaultValue={1}>
        {[0, 1, 2].map((qos) => (
          <option key={qos}>{qos}</option>
        ))}
      </select>
    </div>
  );
}

function SubscribeForm({ connection }: Props) {
  const { t } = useWords();
  const state = useValue(connection.state);
  const { error, mutate } = useRequest();
  const submit = (event: FormEvent<HTMLFormElement>) => {
    const value = submitted(event);
    mutate(() => connection.subscribe(value('filter'), Number(value('qos')) as QoS));
  };
  return (
    <form className="mqtt-card" aria-label={t('test.subscribe')} onSubmit={submit}>
      <div className="mqtt-fields">
        <Field label={t('mqtt.filter')} name="filter" placeholder="geo/+/+/position" required />
        <QosField />
        <button>{t('test.subscribe')}</button>
      </div>
      <ErrorText text={error?.message} />
      <div className="mqtt-tools">
        {state.is === 'open' &&
          state.filters.map((filter) => (
            <button
              key={filter}
              type="button"
              className="chip"
              aria-label={t('test.unsubscribe', { filter })}
              onClick={() => mutate(() => connection.unsubscribe(filter))}
            >
              <code>{filter}</code> <Icon name="close" size={14} />
            </button>
          ))}
      </div>
    </form>
  );
}

function PublishForm({ connection }: Props) {
  const { t } = useWords();
  const id = useId();
  const { data, error, mutate, reset } = useRequest<string>();
  const submit = (event: FormEvent<HTMLFormElement>) => {
    const value = submitted(event);
    const qos = Number(value('qos')) as QoS;
    mutate(async () => {
      // The broker would end the connection [MQTT-3.3.2-2].
      if (/[+#]/.test(value('topic'))) throw new Error(t('test.wildcard'));
      await connection.publish(value('topic'), value('payload'), qos, value('retain') !== '');
      return t(qos ? 'test.accepted' : 'test.sent');
    });
  };
  return (
    <form className="mqtt-card" aria-label={t('test.publish')} onSubmit={submit} onChange={reset}>
      <div className="mqtt-fields">
        <Field label={t('mqtt.topic')} name="topic" required />
        <QosField />
      </div>
      <div className="field">
        <label htmlFor={id}>{t('mqtt.payload')}</label>
        <textarea id={id} name="payload" rows={2} spellCheck={false} />
      </div>
      <div className="mqtt-tools">
        <Check label={t('test.retain')} name="retain" />
        <button>
          <Icon name="send" size={16} /> {t('test.publish')}
        </button>
        <span role="status" className="quiet">
          {data}
        </span>
      </div>
      <ErrorText text={error?.message} />
    </form>
  );
}

function Messages({ connection }: Props) {
  const { t, format } = useWords();
  return (
    <Table
      label={t('test.received')}
      empty={t('test.none', { count: MESSAGES_MAX })}
      rows={useValue(connection.messages)}
      keyOf={({ number }) => number}
      columns={[
        ['mqtt.topic', ({ topic }) => <code>{topic}</code>, 'long'],
        ['mqtt.payload', ({ payload }) => <Payload {...payload} />, 'long'],
        ['mqtt.time', ({ at }) => format.seconds(at)],
        ['mqtt.qos', ({ qos, retain }) => (retain ? t('test.retained', { qos }) : qos)],
      ]}
    />
  );
}

// Asks the node whether a user may publish to a topic, and whether the user may subscribe to it.

import { useMutation } from '@tanstack/react-query';
import type { FormEvent } from 'react';

import type { Schemas } from '../api/types';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { ErrorText, NodeWords } from '../ui/messages';
import { Field, submitted } from './parts';
import { pathOf, readRoute } from './read';

type Decision = Schemas['AccessCheck'];
type Action = 'publish' | 'subscribe' | 'connect';

export function AccessCheck() {
  const { t } = useWords();
  const { data, error, mutate, reset } = useMutation({
    networkMode: 'always',
    mutationFn: async (asked: { user: string; client: string; topic: string }) => {
      const ask = (subscribe: boolean) =>
        readRoute<Decision>(pathOf('access-check', { ...asked, subscribe }), t);
      const isFilter = /[+#]/.test(asked.topic);
      return { subscribe: await ask(true), publish: isFilter ? null : await ask(false) };
    },
  });
  const submit = (event: FormEvent<HTMLFormElement>) => {
    const value = submitted(event);
    mutate({ user: value('user'), client: value('client'), topic: value('topic') });
  };
  const mayConnect = data?.subscribe.may_connect;
  return (
    <section>
      <form className="mqtt-card" onSubmit={submit} onChange={reset}>
        <h2>{t('check.title')}</h2>
        <div className="mqtt-fields">
          <Field label={t('mqtt.user')} name="user" placeholder={t('mqtt.anonymous')} />
          <Field label={t('mqtt.clientId')} name="client" placeholder={t('mqtt.assigned')} />
          <Field label={t('mqtt.topicOrFilter')} name="topic" required />
          <button className="primary">{t('check.ask')}</button>
        </div>
        <p className="quiet">{t('check.about')}</p>
      </form>
      <ErrorText text={error?.message} />
      <section role="status">
        {mayConnect && data.publish && <Verdict action="publish" decision={data.publish} />}
        {data && (
          <Verdict action={mayConnect ? 'subscribe' : 'connect'} decision={data.subscribe} />
        )}
        {data?.subscribe.unknown_user && <p className="done">{t('check.unknownUser')}</p>}
      </section>
    </section>
  );
}

function Verdict({ action, decision }: { action: Action; decision: Decision }) {
  const { t } = useWords();
  const isAllowed = action !== 'connect' && decision.allowed;
  return (
    <div className={isAllowed ? 'healthy' : 'danger'}>
      <Icon name={isAllowed ? 'good' : 'close'} />
      <div>
        <b>{t(isAllowed ? `check.${action}.yes` : `check.${action}.no`)}</b>
        {decision.reason && <NodeWords texts={[decision.reason]} />}
      </div>
    </div>
  );
}

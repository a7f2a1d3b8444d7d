// Asks the process of the demo to kill a node, and shows what the cluster says about its nodes.

import { useState } from 'react';

import { call } from '../api/client';
import { useRead } from '../api/queries';
import type { Node, Page } from '../api/types';
import { link } from '../route';
import { useWords } from '../settings';
import { ErrorText, messageOf } from '../ui/messages';

const TOPIC = 'demo/kill-node';
const POLL_MS = 2000;
/** A smaller cluster has no majority without one of its nodes. */
const NODES_MIN = 3;

export function KillNode({ ownNode }: { ownNode: number }) {
  const { t } = useWords();
  const [progress, setProgress] = useState<'how' | 'asked' | 'down' | 'back'>('how');
  const [error, setError] = useState<string>();
  const { data: nodes } = useRead({
    queryKey: ['nodes of the demo'],
    queryFn: async ({ signal }) => (await call<Page<Node>>('nodes', { signal })).data,
    refetchInterval: POLL_MS,
  });
  const down = nodes?.find(({ up }) => !up);
  if (down && progress !== 'down') setProgress('down');
  if (!down && progress === 'down') setProgress('back');
  const state = nodes && nodes.length < NODES_MIN ? 'tooFew' : progress;
  // The page would have to move if its own node died.
  const victim = nodes?.findLast(({ id }) => id !== ownNode);
  const mayKill = victim && state !== 'tooFew' && state !== 'down';
  const kill = async () => {
    if (!mayKill) return;
    setError(undefined);
    setProgress('asked');
    try {
      await call('publish', { method: 'POST', body: { topic: TOPIC, payload: `${victim.id}` } });
    } catch (problem) {
      setError(messageOf(problem));
      setProgress('how');
    }
  };
  return (
    <li>
      <button type="button" aria-disabled={!mayKill} onClick={() => void kill()}>
        {t('demo.kill')}
      </button>
      <p role="status" className={state}>
        {t(`demo.kill.${state}`, { node: (down ?? victim)?.id ?? '' })}{' '}
        {down && <a href={link('operations')}>{t('demo.kill.watch')}</a>}
      </p>
      <ErrorText text={error} />
    </li>
  );
}

// The actions of one client on any node, while they happen.

import { useEffect, useState } from 'react';

import { stream } from '../api/client';
import type { Schemas } from '../api/types';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { ErrorText, messageOf } from '../ui/messages';
import { Table } from './Table';
import { pathOf } from './read';

type Line = Schemas['TraceLine'];

const MINUTES = 10;
const LINES_MAX = 200;

/** Passes on the new lines, oldest first, until the node ends the trace. */
async function follow(client: string, signal: AbortSignal, onLines: (lines: Line[]) => void) {
  const path = pathOf('trace', { client, seconds: MINUTES * 60 });
  const reader = (await stream(path, { signal, timeoutMs: (MINUTES + 1) * 60_000 })).getReader();
  let unfinished = '';
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (unfinished + piece.value).split('\n');
    unfinished = lines.pop()!;
    onLines(lines.map((line) => JSON.parse(line) as Line));
  }
}

export function Trace({ id }: { id: string }) {
  const { t, format } = useWords();
  const [isOn, setOn] = useState(false);
  const [lines, setLines] = useState<Line[]>([]);
  const [error, setError] = useState('');
  useEffect(() => {
    if (!isOn) return;
    const stop = new AbortController();
    const add = (fresh: Line[]) => setLines((old) => [...old, ...fresh].slice(-LINES_MAX));
    const end = (problem: unknown = '') => {
      if (stop.signal.aborted) return;
      setError(messageOf(problem));
      setOn(false);
    };
    follow(id, stop.signal, add).then(end, end);
    return () => stop.abort();
  }, [id, isOn]);
  return (
    <section>
      <div className="title">
        <h3>{t('trace.title')}</h3>
        <button type="button" onClick={() => setOn(!isOn)}>
          <Icon name={isOn ? 'pause' : 'play'} size={16} /> {t(isOn ? 'trace.stop' : 'trace.start')}
        </button>
      </div>
      {!isOn && <ErrorText text={error} />}
      <Table
        label={t('trace.title')}
        empty={t('trace.about', { minutes: MINUTES })}
        rows={[...lines].reverse()}
        columns={[
          ['mqtt.time', (line) => format.seconds(Date.parse(line.time))],
          ['mqtt.action', (line) => <code lang="en">{line.event}</code>],
          ['trace.detail', (line) => <span lang="en">{line.detail}</span>, 'long'],
          ['col.node', (line) => line.node, 'number'],
        ]}
      />
    </section>
  );
}

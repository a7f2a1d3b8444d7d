// The cluster for its operator: what is wrong and what to do first, then nodes, shards, sinks,
// clients and rates.

import { useState } from 'react';

import type { ClusterProblem } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { Ask } from '../ui/Ask';
import { Icon } from '../ui/Icon';
import { NodeWords } from '../ui/messages';
import { useValue } from '../ui/observable';
import { Capacity } from './Capacity';
import { Chart } from './Chart';
import { Clients } from './Clients';
import { Nodes, Shards, Sinks } from './Tables';
import { type Question, ofNode } from './consequences';
import { type Cluster, operateSink, samples, useCluster } from './data';
import { type Remedy, worded } from './problems';
import { ratesOf } from './rates';

export type AskQuestion = (question: Question) => void;

export function OperationsPage() {
  const { t } = useWords();
  const { cluster, readAgain } = useCluster();
  const [question, setQuestion] = useState<Question | null>(null);
  const [done, setDone] = useState('');
  if (!cluster)
    return (
      <div className="wide">
        <h1>{t('page.operations')}</h1>
        <p role="status">{t('loading')}</p>
      </div>
    );
  const close = () => setQuestion(null);
  const finish = (text: string) => {
    setDone(text);
    readAgain();
  };
  return (
    <div className="wide">
      <h1>{t('page.operations')}</h1>
      <Problems cluster={cluster} onAsk={setQuestion} onDone={finish} />
      <p role="status" className="done">
        {done}
      </p>
      <Nodes cluster={cluster} onAsk={setQuestion} />
      <Capacity load={cluster.load} />
      <Rates />
      <Shards cluster={cluster} onAsk={setQuestion} />
      <Sinks cluster={cluster} onAsk={setQuestion} onDone={finish} />
      <Clients onAsk={setQuestion} />
      <p className="links">
        <a href="/metrics">{t('operations.metrics')}</a>{' '}
        <a href="/openapi.json">{t('operations.api')}</a>
      </p>
      {question && (
        <Ask
          question={question}
          onClose={close}
          onDone={() => {
            close();
            finish(t('operations.begun', { what: question.title }));
          }}
        />
      )}
    </div>
  );
}

interface ProblemsProps {
  cluster: Cluster;
  onAsk: AskQuestion;
  onDone: (text: string) => void;
}

function Problems({ cluster, onAsk, onDone }: ProblemsProps) {
  const { t } = useWords();
  const remedy = async (wanted: Remedy) => {
    if (wanted.do === 'undrain') {
      const node = cluster.nodes.find(({ id }) => id === wanted.node);
      if (node) onAsk(ofNode('undrain', node, cluster, t));
      return;
    }
    onDone(await operateSink(wanted.sink, wanted.do, t));
  };
  const up = cluster.nodes.filter((node) => node.up).length;
  if (!cluster.problems.length) {
    return (
      <p className="healthy">
        <Icon name="good" /> {t('operations.healthy', { up, nodes: cluster.nodes.length })}
      </p>
    );
  }
  return (
    <section aria-label={t('operations.problems')}>
      <h2>{t('operations.first')}</h2>
      <ol className="problems">
        {cluster.problems.map((problem, at) => (
          <ProblemLine key={`${at} ${problem.code}`} problem={problem} onRemedy={remedy} />
        ))}
      </ol>
    </section>
  );
}

function ProblemLine({
  problem,
  onRemedy,
}: {
  problem: ClusterProblem;
  onRemedy: (remedy: Remedy) => Promise<void>;
}) {
  const { t, format } = useWords();
  const { severity } = problem;
  const { what, next, details, remedy } = worded(problem, t, format);
  return (
    <li className={severity}>
      <span className="severity">{t(`severity.${severity}`)}</span>
      <div>
        <b>{what}</b>
        <p>{next}</p>
        <NodeWords texts={details} />
      </div>
      {remedy && (
        <button type="button" onClick={() => void onRemedy(remedy)}>
          {t(`do.${remedy.do}`)}
        </button>
      )}
    </li>
  );
}

function Rates() {
  const { session } = useShared();
  const { t } = useWords();
  const taken = useValue(samples);
  const node = useValue(session.config)?.node.id ?? 0;
  const charts = [
    ['events', t('rate.events')],
    ['meridian_messages_received_total', t('rate.received', { node })],
    ['meridian_messages_sent_total', t('rate.sent', { node })],
    ['meridian_messages_dropped_total', t('rate.dropped', { node })],
  ] as const;
  return (
    <section>
      <h2>{t('operations.rates')}</h2>
      <div className="charts">
        {charts.map(([name, title]) => (
          <Chart key={name} title={title} unit="/s" points={ratesOf(taken, name)} />
        ))}
      </div>
    </section>
  );
}

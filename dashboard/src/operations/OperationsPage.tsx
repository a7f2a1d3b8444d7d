// The cluster for its operator: what is wrong and what to do first, then nodes, traffic, shards
// and sinks.

import { useState } from 'react';

import type { ClusterProblem } from '../api/types';
import { useWords } from '../settings';
import { Ask } from '../ui/Ask';
import { Icon } from '../ui/Icon';
import { NodeWords } from '../ui/messages';
import { Capacity } from './Capacity';
import { Nodes } from './Nodes';
import { Shards, Sinks } from './Tables';
import { Traffic } from './Traffic';
import { type Question, ofNode } from './consequences';
import { type Cluster, operateSink, useCluster } from './data';
import { type Remedy, worded } from './problems';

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
      <Traffic activity={cluster.activity} />
      <Capacity load={cluster.load} />
      <Shards cluster={cluster} onAsk={setQuestion} />
      <Sinks cluster={cluster} onAsk={setQuestion} onDone={finish} />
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

// The traffic of the whole cluster during the last hour, which the nodes have recorded.

import { useState } from 'react';

import { useWords } from '../settings';
import { Chart } from './Chart';
import type { Activity } from './data';

const CHARTS = [
  ['fixes_per_s', 'rate.fixes', '/s'],
  ['connections', 'rate.connections', ''],
  ['received_per_s', 'rate.received', '/s'],
  ['sent_per_s', 'rate.sent', '/s'],
  ['dropped_per_s', 'rate.dropped', '/s'],
] as const;
/** One burst flattens the lines of a whole hour, so there is a short period, too. */
const PERIODS_MS = [300_000, 3_600_000] as const;

export function Traffic({ activity }: { activity: Activity | null }) {
  const { t, format } = useWords();
  const [periodMs, setPeriodMs] = useState<number>(PERIODS_MS[0]);
  const { traffic = [], missing = [] } = activity ?? {};
  const shown = traffic.filter(({ ts }) => ts >= traffic.at(-1)!.ts - periodMs);
  return (
    <section>
      <div className="title">
        <h2>{t('operations.rates')}</h2>
        {PERIODS_MS.map((ms) => (
          <button
            key={ms}
            type="button"
            aria-pressed={ms === periodMs}
            onClick={() => setPeriodMs(ms)}
          >
            {format.duration(ms)}
          </button>
        ))}
      </div>
      {missing.length > 0 && (
        <p className="quiet">
          {t('node.missing', { count: missing.length, nodes: missing.join(', ') })}
        </p>
      )}
      {traffic.length ? (
        <div className="charts">
          {CHARTS.map(([name, title, unit]) => {
            const points = shown.map((sums) => ({ at: sums.ts, value: sums[name] }));
            return <Chart key={name} title={t(title)} unit={unit} points={points} />;
          })}
        </div>
      ) : (
        <p className="quiet">{t(activity ? 'chart.waiting' : 'node.tooOld')}</p>
      )}
    </section>
  );
}

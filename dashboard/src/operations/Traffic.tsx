// The traffic of the whole cluster during the last hour, which the nodes have recorded.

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

export function Traffic({ activity }: { activity: Activity | null }) {
  const { t } = useWords();
  const { traffic = [], missing = [] } = activity ?? {};
  return (
    <section>
      <h2>{t('operations.rates')}</h2>
      {missing.length > 0 && (
        <p className="quiet">
          {t('node.missing', { count: missing.length, nodes: missing.join(', ') })}
        </p>
      )}
      {traffic.length ? (
        <div className="charts">
          {CHARTS.map(([name, title, unit]) => {
            const points = traffic.map((period) => ({ at: period.ts, value: period[name] }));
            return <Chart key={name} title={t(title)} unit={unit} points={points} />;
          })}
        </div>
      ) : (
        <p className="quiet">{t(activity ? 'chart.waiting' : 'node.tooOld')}</p>
      )}
    </section>
  );
}

// The gain of one more node, and the regions and shards that keep nodes from sharing the work.

import type { ClusterLoad } from '../api/types';
import { useWords } from '../settings';

type Advice = ClusterLoad['advice'][number];

/** The command that follows an advice, if there is one. */
function commandOf({ code, name }: Advice): string | null {
  if (code === 'share_first') return 'meridian cluster copies NODE share';
  if (code === 'add_region') return `meridian region add ${name}`;
  return code === 'split_shard' ? `meridian shard split ${name}` : null;
}

export function Capacity({ load }: { load: ClusterLoad }) {
  const { t, format } = useWords();
  return (
    <section>
      <h2>{t('capacity.title')}</h2>
      <ul className="advice">
        {load.advice.map((advice) => {
          const { code, name, percent } = advice;
          const command = commandOf(advice);
          return (
            <li key={`${code} ${name}`}>
              {t(`advice.${code}`, { name, percent: format.percent(percent) })}{' '}
              {command && <code>{command}</code>}
            </li>
          );
        })}
      </ul>
      <p className="quiet">
        {t('capacity.work')} {load.balancing && t('capacity.balancing')}
      </p>
    </section>
  );
}

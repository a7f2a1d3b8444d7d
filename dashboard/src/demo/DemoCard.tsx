// Five things to try, beside the map of `meridian demo`. Each uses the ordinary views and routes.

import './demo.css';

import { useState } from 'react';

import { useShared } from '../context';
import { pastLink } from '../fleet/replay';
import { addDays, dateOf, momentOf } from '../i18n/calendar';
import { hasMap, link, useRoute } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useValue } from '../ui/observable';
import { KillNode } from './KillNode';

/** The vehicle with the fullest days. */
const VEHICLE = 'hki-1';
const COMPANY_ZONE = 'Europe/Helsinki';

/** On a smaller screen the open card covers the map. `demo.css` has the same width. */
const hasRoom = () => matchMedia('(min-width: 1200px)').matches;

export function DemoCard() {
  const config = useValue(useShared().session.config);
  const { page } = useRoute();
  const { t } = useWords();
  const [isOpen, setOpen] = useState(hasRoom);
  if (!config?.dashboard.demo || !hasMap(page)) return null;
  return (
    <aside className={isOpen ? 'demo open' : 'demo'} aria-label={t('demo.try')}>
      <header>
        {isOpen && <h2>{t('demo.title')}</h2>}
        <button
          type="button"
          className={isOpen ? 'plain' : 'primary small'}
          aria-label={t('demo.try')}
          aria-expanded={isOpen}
          onClick={() => setOpen(!isOpen)}
        >
          {isOpen ? <Icon name="close" /> : t('demo.try')}
        </button>
      </header>
      {isOpen && <Things ownNode={config.node.id} onChosen={() => setOpen(hasRoom())} />}
    </aside>
  );
}

function Things({ ownNode, onChosen }: { ownNode: number; onChosen: () => void }) {
  const { t, zone } = useWords();
  const [sos] = useValue(useShared().session.critical);
  const [yesterday] = useState(() => addDays(dateOf(Date.now(), zone), -1));
  const things = [
    ['past', pastLink(VEHICLE, momentOf(yesterday, '12:00', COMPANY_ZONE))],
    ['sos', sos ? link('alerts', sos.event_id) : link('alerts', null, 'types=alarm&hours=24')],
    ['fence', link('fences', null, 'draw=circle')],
    ['command', link('fleet', VEHICLE)],
  ] as const;
  return (
    <>
      <p>{t('demo.about')}</p>
      <h3>{t('demo.try')}</h3>
      <ol>
        {things.map(([thing, href]) => (
          <li key={thing}>
            <a href={href} onClick={onChosen}>
              {t(`demo.${thing}`)}
            </a>
            <p>
              {t(`demo.${thing}.how`)}{' '}
              {thing === 'sos' && (
                <a href={link('alerts', null, 'dialog=messages')} onClick={onChosen}>
                  {t('demo.sos.message')}
                </a>
              )}
            </p>
          </li>
        ))}
        <KillNode ownNode={ownNode} />
      </ol>
    </>
  );
}

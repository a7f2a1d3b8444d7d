// Tells the operator of a node without streets how to get them.

import './no-streets.css';

import { useState } from 'react';

import { useMayOperate } from '../api/user';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';
import { type MapSource, tilesOf } from './Credit';

const SETTINGS = `[dashboard]
tiles = "https://tile.openstreetmap.org/{z}/{x}/{y}.png"
tiles_credit = "© OpenStreetMap contributors"
tiles_credit_url = "https://www.openstreetmap.org/copyright"`;
const POLICY = 'https://operations.osmfoundation.org/policies/tiles/';

export function NoStreets({ source }: { source: MapSource | undefined }) {
  const { t } = useWords();
  const mayOperate = useMayOperate();
  const [isOpen, setOpen] = useState(false);
  if (!source || tilesOf(source) || !mayOperate) return null;
  return (
    <>
      <button type="button" className="no-streets" onClick={() => setOpen(true)}>
        {t('streets.missing')}
      </button>
      {isOpen && (
        <Dialog title={t('streets.title')} onClose={() => setOpen(false)}>
          <p>{t('streets.step')}</p>
          <pre>{SETTINGS}</pre>
          <p>
            {t('streets.server')}{' '}
            <a href={POLICY} target="_blank" rel="noreferrer">
              {t('streets.policy')}
            </a>
          </p>
          <p>{t('streets.file')}</p>
        </Dialog>
      )}
    </>
  );
}

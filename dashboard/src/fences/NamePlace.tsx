// Leads from a place without a name to a small circle around it, which raises no alerts.

import { useMay } from '../api/user';
import { useShared } from '../context';
import { link } from '../route';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import { type Draft, newDraft } from './draft';
import { type Place, isAtSite } from './places';

const RADIUS_M = 100;

export function NamePlace({ place }: { place: Place }) {
  const { t } = useWords();
  const fences = useValue(useShared().session.fences);
  if (!useMay('dispatcher') || isAtSite(place, fences)) return null;
  const draft: Draft = {
    ...newDraft(),
    geometry: { type: 'Point', coordinates: [place.lon, place.lat] },
    properties: { radius_m: RADIUS_M, place_only: true },
  };
  const query = `draft=${encodeURIComponent(JSON.stringify(draft))}`;
  return <a href={link('fences', null, query)}>{t('fence.namePlace')}</a>;
}

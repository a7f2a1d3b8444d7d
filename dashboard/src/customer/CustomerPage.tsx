// One vehicle on a map, for the customer that has its link.

import { useEffect, useMemo, useRef, useState } from 'react';

import { useNearTown } from '../addresses/useNearTown';
import type { CustomerView } from '../api/types';
import { coordinates } from '../fences/places';
import { wordsFor } from '../i18n/words';
import { Credit, tilesOf } from '../map/Credit';
import { type MapController, createMap } from '../map/controller';
import { largeMarker } from '../map/markers';
import type { Theme } from '../map/theme';
import { WordsContext, settings, systemTheme, useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useNow } from '../ui/clock';
import { useValue } from '../ui/observable';
import { type Watched, useCustomerView } from './useCustomerView';

const NEAR_ZOOM = 14;
/** Without streets, only the names of the towns around say where the vehicle is. */
const TOWNS_ZOOM = 10;
/** An older position does not say that the vehicle is on its way now. */
const FRESH_MS = 10 * 60_000;

type Position = NonNullable<CustomerView['position']>;

export function CustomerPage({ token }: { token: string }) {
  const chosen = useValue(settings);
  const words = useMemo(() => wordsFor(chosen), [chosen]);
  const theme = useValue(systemTheme);
  const watched = useCustomerView(token);
  const { view } = watched;
  const title = view?.label ?? words.t('customer.title');
  useEffect(() => {
    document.documentElement.lang = words.language;
    document.documentElement.dataset['theme'] = theme;
    document.title = title;
  }, [words, theme, title]);
  return (
    <WordsContext value={words}>
      <main className="customer">
        <section>
          <h1>{title}</h1>
          <State {...watched} />
        </section>
        {view?.position && <CustomerMap source={view.map} position={view.position} theme={theme} />}
      </main>
    </WordsContext>
  );
}

function State({ view, hasEnded, isCutOff }: Watched) {
  const { t, format } = useWords();
  const now = useNow();
  const nearTown = useNearTown();
  const position = view?.position;
  const lead = () => {
    if (!view) return t(hasEnded ? 'customer.ended' : 'loading');
    if (view.arrived !== null) return t('customer.arrived', { time: format.time(view.arrived) });
    if (!position) return t('customer.hidden');
    if (position.is_parked) return t('customer.parked');
    return t(now - position.ts < FRESH_MS ? 'customer.moving' : 'customer.silent');
  };
  return (
    <>
      <p className="lead" role="status">
        {lead()}
      </p>
      {isCutOff && (
        <p className="error" role="alert">
          {t('customer.cutOff')}
        </p>
      )}
      {position && (
        <p className="quiet">
          {t('customer.position', {
            time: format.time(position.ts),
            place: nearTown(position) ?? coordinates(position),
          })}
        </p>
      )}
      {view && view.arrived === null && (
        <p className="quiet">
          {t(view.has_destination ? 'customer.untilArrival' : 'customer.until', {
            time: format.time(view.until),
          })}
        </p>
      )}
    </>
  );
}

interface CustomerMapProps {
  source: CustomerView['map'];
  position: Position;
  theme: Theme;
}

function CustomerMap({ source, position, theme }: CustomerMapProps) {
  const { t, units } = useWords();
  const container = useRef<HTMLDivElement>(null);
  const [map, setMap] = useState<MapController | null>();
  const [isFollowed, setFollowed] = useState(true);
  const { lon, lat, course_deg, is_parked } = position;
  const first = useRef({ t, units, theme, tiles: tilesOf(source), lon, lat });
  useEffect(() => {
    const { t, lon, lat, ...options } = first.current;
    const texts = { map: t('customer.map'), zoomIn: t('map.zoomIn'), zoomOut: t('map.zoomOut') };
    const created = createMap({ container: container.current!, texts, ...options });
    created?.map.jumpTo({ center: [lon, lat], zoom: options.tiles ? NEAR_ZOOM : TOWNS_ZOOM });
    created?.map.on('dragstart', () => setFollowed(false));
    setMap(created);
    return () => created?.remove();
  }, []);
  useEffect(() => map?.setTheme(theme), [map, theme]);
  useEffect(() => {
    map?.showSingle([lon, lat], largeMarker(is_parked ? 'parked' : 'moving', course_deg));
    if (isFollowed) map?.goTo([lon, lat]);
  }, [map, isFollowed, lon, lat, course_deg, is_parked]);
  return (
    <div className="map">
      <div ref={container} className="canvas" />
      <Credit source={source} />
      {!isFollowed && (
        <button type="button" className="follow" onClick={() => setFollowed(true)}>
          <Icon name="follow" size={18} /> {t('vehicle.follow')}
        </button>
      )}
      {map === null && <p className="no-map">{t('customer.noMap')}</p>}
    </div>
  );
}

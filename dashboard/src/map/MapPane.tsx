// The element of the map. A click opens the vehicle or the fence at that place.

import { useEffect, useRef, useState } from 'react';

import type { Reach } from '../api/failover';
import { useShared } from '../context';
import { useCritical } from '../fleet/critical';
import { boxOfAll } from '../fleet/fleet';
import { go, hasMap, link, useRoute } from '../route';
import { settings, useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { PanelGrip } from '../ui/PanelGrip';
import { useValue } from '../ui/observable';
import { Credit, tilesOf } from './Credit';
import { NoStreets } from './NoStreets';
import { type MapController, type Options, createMap } from './controller';
import type { Theme } from './theme';
import { tileFailure } from './tiles';

interface Props {
  theme: Theme;
  reach: Reach;
  /** Null for a browser without WebGL, too. */
  onChange: (map: MapController | null) => void;
}

export function MapPane({ theme, reach, onChange }: Props) {
  const { session, map, isMapMissing } = useShared();
  const { t } = useWords();
  const { units } = useValue(settings);
  const { page, item, query } = useRoute();
  const critical = useCritical();
  const config = useValue(session.config);
  const fences = useValue(session.fences);
  const container = useRef<HTMLDivElement>(null);
  // The configuration names the tiles. Without the node, the map is still useful. It stays when the
  // node returns, because other components draw on it.
  const [canStart, setCanStart] = useState(false);
  if (!canStart && (config !== null || reach !== 'answers')) setCanStart(true);
  const options = useRef<Omit<Options, 'container'>>(null);
  useEffect(() => {
    const texts = { map: t('map.label'), zoomIn: t('map.zoomIn'), zoomOut: t('map.zoomOut') };
    options.current = { theme, units, texts, tiles: tilesOf(config?.dashboard) };
  });
  useEffect(() => {
    if (!canStart) return;
    const created = createMap({ container: container.current!, ...options.current! });
    onChange(created);
    if (!created) return;
    session.follow(() => created.box());
    created.map.on('moveend', session.viewMoved);
    created.map.on('click', ({ point }) => {
      if (created.isDrawing) return;
      void created.pick(point).then((picked) => {
        if (!picked) return;
        go('vehicle' in picked ? link('fleet', picked.vehicle) : link('fences', picked.fence));
      });
    });
    return () => created.remove();
  }, [canStart, session, onChange]);
  useEffect(() => map?.addTiles(tilesOf(config?.dashboard)), [map, config]);
  useEffect(() => map?.setTheme(theme), [map, theme]);
  useEffect(() => map?.setUnits(units), [map, units]);
  useEffect(() => map?.setFences(fences), [map, fences]);
  useEffect(() => map?.show(session.fleet), [map, session]);
  useEffect(() => map?.setCritical(critical.keys()), [map, critical]);
  useFirstView();
  return (
    <>
      <div className="map" hidden={!hasMap(page)}>
        <div ref={container} className="canvas" />
        <Credit source={config?.dashboard} />
        <NoStreets source={config?.dashboard} />
        {map && !query.has('at') && <ShowAll map={map} />}
        <TileProblem />
        {isMapMissing && <p className="no-map">{t('map.missing')}</p>}
      </div>
      {/* Another vehicle, alert or drawing needs the map, so the panel goes back. */}
      {hasMap(page) && <PanelGrip key={`${page} ${item} ${query.has('draw')}`} />}
    </>
  );
}

function ShowAll({ map }: { map: MapController }) {
  const { fleet } = useShared().session;
  const { t } = useWords();
  const show = () => map.fit(boxOfAll(fleet.snapshot.get().vehicles));
  return (
    <button type="button" className="small show-all" onClick={show}>
      <Icon name="all" size={16} /> {t('fleet.showAll')}
    </button>
  );
}

function TileProblem() {
  const { t } = useWords();
  const failure = useValue(tileFailure);
  const isOwnFile = Boolean(useValue(useShared().session.config)?.dashboard.map);
  if (!failure) return null;
  const { host, reason } = failure;
  // The page says by itself when its node does not answer.
  if (isOwnFile && reason === 'silent') return null;
  const kind = isOwnFile ? 'file' : typeof reason === 'number' ? 'status' : reason;
  return (
    <p className="banner bad tiles" role="alert">
      {t(`map.tiles.${kind}`, { host, status: reason })}
    </p>
  );
}

/** The first vehicles choose the part of the world that the map shows. */
function useFirstView() {
  const { session, map } = useShared();
  const { item, page } = useRoute();
  const { vehicles, isLoaded } = useValue(session.fleet.snapshot);
  const isPlaced = useRef(false);
  useEffect(() => {
    // A hidden map has no size to fit anything in.
    if (!map || !isLoaded || isPlaced.current || !hasMap(page)) return;
    isPlaced.current = true;
    // An address with a vehicle, an alert or a fence shows the place of that.
    if (!item) map.fit(boxOfAll(vehicles));
  }, [map, isLoaded, item, page, vehicles]);
}

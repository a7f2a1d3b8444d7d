// The element of the map. A click opens the vehicle or the fence at that place.

import { useEffect, useRef } from 'react';

import type { Reach } from '../api/failover';
import { useShared } from '../context';
import { boxOfAll } from '../fleet/fleet';
import { go, hasMap, link, useRoute } from '../route';
import { settings, useWords } from '../settings';
import { useValue } from '../ui/observable';
import { Credit, tilesOf } from './Credit';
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
  const { page } = useRoute();
  const config = useValue(session.config);
  const fences = useValue(session.fences);
  const container = useRef<HTMLDivElement>(null);
  // The configuration names the tiles. Without the node, the map is still useful.
  const canStart = config !== null || reach !== 'answers';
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
  useEffect(() => map?.setTheme(theme), [map, theme]);
  useEffect(() => map?.setUnits(units), [map, units]);
  useEffect(() => map?.setFences(fences), [map, fences]);
  useEffect(() => map?.show(session.fleet), [map, session]);
  useFirstView();
  return (
    <div className="map" hidden={!hasMap(page)}>
      <div ref={container} className="canvas" />
      <Credit source={config?.dashboard} />
      <TileProblem />
      {isMapMissing && <p className="no-map">{t('map.missing')}</p>}
    </div>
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

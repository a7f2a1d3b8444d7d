// The map of the page, drawn by MapLibre Native: vehicles, fences, and the trail of one vehicle.

import {
  Camera,
  type CameraRef,
  GeoJSONSource,
  Images,
  Layer,
  type LngLat,
  type LngLatBounds,
  Map,
  type PressEventWithFeatures,
  type ViewStateChangeEvent,
} from '@maplibre/maplibre-react-native';
import type { Feature, FeatureCollection, Point } from 'geojson';
import { memo, useCallback, useEffect, useEffectEvent, useMemo, useRef, useState } from 'react';
import { type NativeSyntheticEvent, StyleSheet, View } from 'react-native';

import type { TrailPoint } from '@dashboard/fleet/trail';
import type { Box } from '@dashboard/geo/geo';
import { shapesOf, trailShapes } from '@dashboard/map/shapes';
import { useValue } from '@dashboard/ui/observable';

import { useSession, useWords } from '../context';
import { useTheme } from '../theme';
import { Button, PICTURES, Text, styles } from '../ui';
import { type SourceWithLayers, sourcesOf } from './layers';
import { useGround } from './useGround';
import { collection, useVehicles } from './useVehicles';

/** A finger may miss a vehicle by this many points. */
const HITBOX = { top: 22, right: 22, bottom: 22, left: 22 };
const PADDING = { top: 32, right: 32, bottom: 32, left: 32 };
/** Degrees around an area, because a single vehicle has none. */
const MARGIN = 0.002;
const MOTION_MS = 600;
/** A pressed group of vehicles comes nearer by this many zoom levels. */
const NEARER = 2;
/** Until the map has told its zoom, even small movements are drawn. */
const FIRST_ZOOM = 16;
const NO_TRAIL: TrailPoint[] = [];

interface Props {
  /** The map shows this area at first, and again when its button is pressed. */
  area: () => Box;
  areaLabel: string;
  chosen?: string | null;
  trail?: TrailPoint[];
  /** The map also shows the area when this name of its content changes. */
  subject?: string;
  /** Hides the present vehicles, which would seem to belong to an earlier day. */
  isPast?: boolean;
  /** The place of an alert. */
  mark?: { lon: number; lat: number };
  onView?: (bounds: LngLatBounds) => void;
  onVehicle?: (key: string) => void;
}

export function FleetMap({ area, areaLabel, chosen = null, trail = NO_TRAIL, ...more }: Props) {
  const { subject, isPast, mark, onView, onVehicle } = more;
  const { t } = useWords();
  const theme = useTheme();
  const camera = useRef<CameraRef>(null);
  const zoom = useRef(FIRST_ZOOM);
  const { ground, credit, error } = useGround();
  const { drawn, onZoom } = useVehicles(useSession(), zoom, chosen, isPast);
  const data: Record<string, FeatureCollection | undefined> = {
    ...useShapes(trail, mark),
    ...drawn,
  };
  const sources = useMemo(() => sourcesOf(theme), [theme]);
  const [start] = useState(() => ({ bounds: around(area()), padding: PADDING }));
  const showArea = () =>
    camera.current?.fitBounds(around(area()), { padding: PADDING, duration: MOTION_MS });
  const onSubject = useEffectEvent(showArea);
  // The camera takes no orders before that.
  const [isLoaded, setLoaded] = useState(false);
  useEffect(() => {
    if (subject && isLoaded) onSubject();
  }, [subject, isLoaded]);
  const onRegion = ({ nativeEvent }: NativeSyntheticEvent<ViewStateChangeEvent>) => {
    zoom.current = nativeEvent.zoom;
    onZoom();
    onView?.(nativeEvent.bounds);
  };
  const onFeature = useCallback(
    ({ properties, geometry }: Feature) => {
      if (!properties?.['point_count']) return onVehicle?.(properties?.['key'] as string);
      const center = (geometry as Point).coordinates as LngLat;
      camera.current?.easeTo({ center, zoom: zoom.current + NEARER, duration: MOTION_MS });
    },
    [onVehicle],
  );
  return (
    <View style={styles.fill}>
      <Map
        accessible
        accessibilityLabel={t('map.label')}
        mapStyle={ground}
        attribution={false}
        logo={false}
        compass={false}
        touchRotate={false}
        touchPitch={false}
        onDidFinishLoadingMap={() => setLoaded(true)}
        onRegionDidChange={onRegion}
      >
        <Camera ref={camera} initialViewState={start} />
        <Images images={PICTURES} />
        {sources.map((one) => {
          const shown = data[one.id];
          return shown && <Source key={one.id} {...one} data={shown} onFeature={onFeature} />;
        })}
      </Map>
      <Text look="quiet" style={own.credit}>
        {error ? t('app.map.missing', { reason: error.message }) : credit}
      </Text>
      <View style={own.area}>
        <Button icon="zoom-out-map" text={areaLabel} onPress={showArea} />
      </View>
    </View>
  );
}

interface SourceProps extends SourceWithLayers {
  data: FeatureCollection;
  onFeature: (feature: Feature) => void;
}

/** Drawn again only if its own data have changed, because they pass to the map as text. */
const Source = memo(function Source({ id, source, layers, data, onFeature }: SourceProps) {
  const onPress = ({ nativeEvent }: NativeSyntheticEvent<PressEventWithFeatures>) => {
    if (nativeEvent.features[0]) onFeature(nativeEvent.features[0]);
  };
  const press = ['vehicles', 'apart'].includes(id) && { onPress, hitbox: HITBOX };
  return (
    <GeoJSONSource {...source} id={id} data={data} {...press}>
      {layers.map((layer) => (
        <Layer key={layer.id} {...layer} />
      ))}
    </GeoJSONSource>
  );
});

/** The data of the sources other than the vehicles. */
function useShapes(trail: TrailPoint[], mark: Props['mark']) {
  const fences = useValue(useSession().fences);
  const { areas, corridors, labels } = useMemo(() => shapesOf(fences), [fences]);
  const way = useMemo(() => trailShapes(trail), [trail]);
  const marks: Point | undefined = mark && { type: 'Point', coordinates: [mark.lon, mark.lat] };
  return {
    areas,
    corridors,
    fenceNames: labels,
    ...way,
    marks: marks && collection([{ type: 'Feature', properties: {}, geometry: marks }]),
  };
}

const around = ([west, south, east, north]: Box): LngLatBounds => [
  west - MARGIN,
  Math.max(south - MARGIN, -90),
  east + MARGIN,
  Math.min(north + MARGIN, 90),
];

const own = StyleSheet.create({
  credit: { position: 'absolute', left: 8, right: 64, bottom: 4, fontSize: 11, lineHeight: 14 },
  area: { position: 'absolute', right: 12, bottom: 12 },
});

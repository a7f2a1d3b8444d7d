// The map of the page, drawn by MapLibre Native: vehicles, fences, and the trail of one vehicle.

import MaterialIcons from '@expo/vector-icons/MaterialIcons';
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
import { useAssets } from 'expo-asset';
import type { Feature, FeatureCollection, Point } from 'geojson';
import { memo, useCallback, useEffect, useMemo, useRef, useState } from 'react';
import { Linking, type NativeSyntheticEvent, Pressable, StyleSheet, View } from 'react-native';

import type { TrailPoint } from '@dashboard/fleet/trail';
import type { Box } from '@dashboard/geo/geo';
import { shapesOf, trailShapes } from '@dashboard/map/shapes';
import { archiveOf } from '@dashboard/map/style';
import { useValue } from '@dashboard/ui/observable';

import { account } from '../account';
import { useSession, useWords } from '../context';
import { useColors, useTheme } from '../theme';
import { PICTURES, Text, styles } from '../ui';
import { useBaseMap } from './base';
import { type SourceWithLayers, groundOf, sourcesOf } from './layers';
import { useVehicles } from './useVehicles';

const FONT: number = require('@expo-google-fonts/noto-sans/400Regular/NotoSans_400Regular.ttf');
/** A finger may miss a vehicle by this many points. */
const HITBOX = { top: 22, right: 22, bottom: 22, left: 22 };
const PADDING = { top: 60, right: 60, bottom: 60, left: 60 };
/** Degrees around an area, because a single vehicle has none. */
const MARGIN = 0.01;
const MOTION_MS = 600;
/** A pressed group of vehicles comes nearer by this many zoom levels. */
const NEARER = 2;
const NO_TRAIL: TrailPoint[] = [];

interface Props {
  /** The map shows this area at first, and again when its button is pressed. */
  area: () => Box;
  areaLabel: string;
  chosen?: string | null;
  trail?: TrailPoint[];
  /** Stays in the middle until the map is dragged. */
  followed?: LngLat | null;
  onDrag?: () => void;
  onView?: (bounds: LngLatBounds) => void;
  onVehicle?: (key: string) => void;
}

export function FleetMap({ area, areaLabel, chosen = null, trail = NO_TRAIL, ...more }: Props) {
  const { followed, onDrag, onView, onVehicle } = more;
  const { t } = useWords();
  const theme = useTheme();
  const camera = useRef<CameraRef>(null);
  const zoom = useRef(0);
  const { ground, credit, creditUrl, data, onZoom } = useMapData(zoom, chosen, trail);
  const sources = useMemo(() => sourcesOf(theme), [theme]);
  const [start] = useState(() => ({ bounds: around(area()), padding: PADDING }));
  const [lon, lat] = followed ?? [];
  useEffect(() => {
    if (lon !== undefined && lat !== undefined)
      camera.current?.easeTo({ center: [lon, lat], duration: MOTION_MS });
  }, [lon, lat]);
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
  if (!ground) return <View style={styles.fill} />;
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
        onRegionWillChange={({ nativeEvent }) => nativeEvent.userInteraction && onDrag?.()}
        onRegionDidChange={onRegion}
      >
        <Camera ref={camera} initialViewState={start} />
        <Images images={PICTURES} />
        {sources.map((one) => {
          const shown = data[one.id];
          return shown && <Source key={one.id} {...one} data={shown} onFeature={onFeature} />;
        })}
      </Map>
      <Text
        look="quiet"
        style={own.credit}
        role={creditUrl ? 'link' : undefined}
        onPress={creditUrl ? () => void Linking.openURL(creditUrl) : undefined}
      >
        {credit}
      </Text>
      <AreaButton
        label={areaLabel}
        onPress={() =>
          camera.current?.fitBounds(around(area()), { padding: PADDING, duration: MOTION_MS })
        }
      />
    </View>
  );
}

interface SourceProps extends SourceWithLayers {
  data: FeatureCollection | string;
  onFeature: (feature: Feature) => void;
}

/** Drawn again only if its own data have changed, because they pass to the map as text. */
const Source = memo(function Source({ id, source, layers, data, onFeature }: SourceProps) {
  const onPress = ({ nativeEvent }: NativeSyntheticEvent<PressEventWithFeatures>) => {
    if (nativeEvent.features[0]) onFeature(nativeEvent.features[0]);
  };
  const press = ['vehicles', 'chosen'].includes(id) && { onPress, hitbox: HITBOX };
  // The coast is read from a file after the other sources are drawn, and belongs below them.
  const beforeId = typeof data === 'string' ? 'areas' : undefined;
  return (
    <GeoJSONSource {...source} id={id} data={data} {...press}>
      {layers.map((layer) => (
        <Layer key={layer.id} {...layer} beforeId={beforeId} />
      ))}
    </GeoJSONSource>
  );
});

/** What the map draws: its ground, and the data of each source. */
function useMapData(zoom: { current: number }, chosen: string | null, trail: TrailPoint[]) {
  const session = useSession();
  const theme = useTheme();
  const { server } = useValue(account)!;
  const config = useValue(session.config)?.dashboard;
  const { tiles_credit, tiles_credit_url } = config ?? {};
  // Only the page draws the streets of a file.
  const tiles = config?.tiles && !archiveOf(config.tiles) ? config.tiles : null;
  const fences = useValue(session.fences);
  const base = useBaseMap(server, Boolean(tiles));
  const { drawn, onZoom } = useVehicles(session.fleet, zoom, chosen);
  const [fonts, fontError] = useAssets(FONT);
  const font = fonts?.[0]?.localUri ?? null;
  const isReady = Boolean(fonts ?? fontError);
  const ground = useMemo(
    () => isReady && groundOf(theme, tiles ? { url: tiles, credit: '' } : null, font),
    [theme, tiles, font, isReady],
  );
  const shapes = useMemo(() => {
    const { areas, corridors, labels } = shapesOf(fences);
    return { areas, corridors, fenceNames: labels };
  }, [fences]);
  const way = useMemo(() => trailShapes(trail), [trail]);
  const data: Record<string, FeatureCollection | string> = { ...base, ...shapes, ...way, ...drawn };
  const credit = tiles ? (tiles_credit ?? '') : 'GeoNames · Natural Earth';
  return { ground, credit, creditUrl: tiles && tiles_credit_url, data, onZoom };
}

function AreaButton({ label, onPress }: { label: string; onPress: () => void }) {
  const colors = useColors();
  return (
    <Pressable
      role="button"
      aria-label={label}
      onPress={onPress}
      style={[styles.button, own.area, { backgroundColor: colors.panel, borderColor: colors.line }]}
    >
      <MaterialIcons name="zoom-out-map" size={22} color={colors.text} />
    </Pressable>
  );
}

const around = ([west, south, east, north]: Box): LngLatBounds => [
  west - MARGIN,
  south - MARGIN,
  east + MARGIN,
  north + MARGIN,
];

const own = StyleSheet.create({
  credit: { position: 'absolute', left: 8, bottom: 4, fontSize: 11 },
  area: { position: 'absolute', right: 12, bottom: 12 },
});

// The vehicles on the map, as features. They change about once a second, and only if the change can
// be seen.
//
// fleet ─► MovingVehicles of the page ─► **features** ─► map

import { useIsFocused } from '@react-navigation/native';
import type { Feature, FeatureCollection } from 'geojson';
import { type RefObject, useEffect, useRef, useState } from 'react';

import { keyOf, statusOf } from '@dashboard/fleet/vehicle';
import type { Session } from '@dashboard/live/session';
import { CRITICAL_MARKER, smallMarker } from '@dashboard/map/markers';
import { NOTHING } from '@dashboard/map/style';
import { MovingVehicles } from '@dashboard/map/vehicles';

const FRAME_MS = 250;

export const collection = (features: Feature[]): FeatureCollection => ({
  type: 'FeatureCollection',
  features,
});

export function useVehicles(
  session: Session,
  zoom: RefObject<number>,
  chosen: string | null,
  isHidden = false,
) {
  const [drawn, setDrawn] = useState({ vehicles: NOTHING, apart: NOTHING });
  const isFocused = useIsFocused();
  const moving = useRef<MovingVehicles>(null);
  useEffect(() => {
    // A map that another screen covers would only use up the battery.
    if (!isFocused || isHidden) return;
    const { fleet, critical } = session;
    // The app has pictures only for the small markers.
    const small = (feature: Feature): Feature => {
      const { key, name, icon } = feature.properties!;
      if (icon === CRITICAL_MARKER.icon) return feature;
      const vehicle = fleet.get(key)!;
      return {
        ...feature,
        properties: { key, name, ...smallMarker(statusOf(vehicle), vehicle.courseDeg) },
      };
    };
    const features = new Map<string, Feature>();
    const vehicles = new MovingVehicles(
      {
        vehicleOf: fleet.get,
        zoom: () => zoom.current,
        isDrawn: () => true,
        send: ({ remove, add }) => {
          for (const key of remove) features.delete(key);
          for (const feature of add) features.set(String(feature.properties?.['key']), feature);
          setDrawn((known) => ({ ...known, vehicles: collection([...features.values()]) }));
        },
        sendApart: (marked) => {
          const apart = collection(marked.map(small));
          setDrawn((known) => ({ ...known, apart }));
        },
      },
      (task) => setTimeout(() => task(Date.now()), FRAME_MS),
    );
    moving.current = vehicles;
    vehicles.setFleetSize(Infinity);
    vehicles.choose(chosen);
    const markCritical = () =>
      vehicles.setCritical(new Set(critical.get().map((alert) => keyOf(alert, fleet.keyForm))));
    markCritical();
    const stopMarking = critical.subscribe(markCritical);
    const stopFollowing = fleet.follow((keys) => vehicles.change(keys));
    vehicles.start();
    return () => {
      stopFollowing();
      stopMarking();
      vehicles.stop();
      // Some of them may be gone when the map is shown again.
      setDrawn({ vehicles: NOTHING, apart: NOTHING });
    };
  }, [session, zoom, chosen, isFocused, isHidden]);
  return { drawn, onZoom: () => moving.current?.zoomed() };
}

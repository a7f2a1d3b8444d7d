// All vehicles and fences on the map. A press on a vehicle opens it.

import { useCallback } from 'react';

import { boxOfAll } from '@dashboard/fleet/fleet';
import type { Box } from '@dashboard/geo/geo';
import { useValue } from '@dashboard/ui/observable';

import { useScreens, useSession, useWords } from '../context';
import { FleetMap } from '../map/FleetMap';
import { Text, styles } from '../ui';

const WORLD: Box = [-170, -55, 170, 70];

export function MapScreen() {
  const session = useSession();
  const { t } = useWords();
  const screens = useScreens();
  const { vehicles, isLoaded } = useValue(session.fleet.snapshot);
  const open = useCallback((key: string) => screens.navigate('vehicle', { key }), [screens]);
  if (!isLoaded)
    return (
      <Text role="status" style={styles.padded}>
        {t('loading')}
      </Text>
    );
  return (
    <FleetMap
      area={() => boxOfAll(vehicles) ?? WORLD}
      areaLabel={t('fleet.showAll')}
      onView={(bounds) => session.follow(() => bounds)}
      onVehicle={open}
    />
  );
}

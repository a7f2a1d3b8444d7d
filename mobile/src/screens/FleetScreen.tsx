// All vehicles as a list, with a search and a filter by state.

import { memo, useMemo, useState } from 'react';
import { FlatList, Pressable, View } from 'react-native';

import { search } from '@dashboard/fleet/fleet';
import { type Status, type Vehicle, labelOf, statusOf } from '@dashboard/fleet/vehicle';
import { fenceNames, shortly } from '@dashboard/fleet/words';
import { useValue } from '@dashboard/ui/observable';

import { useNow, useScreens, useSession, useWords } from '../context';
import { useColors } from '../theme';
import { Choice, Field, StatusMark, Text, styles } from '../ui';

const STATUSES: Status[] = ['moving', 'parked', 'offline'];

export function FleetScreen() {
  const session = useSession();
  const { t, format } = useWords();
  const now = useNow();
  const snapshot = useValue(session.fleet.snapshot);
  const fences = useValue(session.fences);
  const hasMore = useValue(session.hasMoreVehicles);
  const [text, setText] = useState('');
  const [status, setStatus] = useState<Status | null>(null);
  const found = useMemo(
    () => search(snapshot, text, status, fences),
    [snapshot, text, status, fences],
  );
  const states = STATUSES.map(
    (one) => [one, `${t(`status.${one}`)} ${format.number(snapshot.counts[one])}`] as const,
  );
  return (
    <View style={styles.fill}>
      <View style={styles.padded}>
        <Field isSearch label={t('fleet.search')} value={text} onChangeText={setText} />
        <Choice
          label={t('fleet.states')}
          options={states}
          chosen={status}
          onChoose={(one) => setStatus(one === status ? null : one)}
        />
        <Text look="quiet" role="status">
          {snapshot.isLoaded ? t('fleet.count', { count: found.length }) : t('loading')}
        </Text>
        {hasMore && <Text look="quiet">{t('fleet.more')}</Text>}
      </View>
      <FlatList
        data={found}
        // Rows take their vehicles from the snapshot, and their texts from the time.
        extraData={[snapshot, now]}
        keyExtractor={(key) => key}
        keyboardShouldPersistTaps="handled"
        renderItem={({ item }) => <Row vehicle={snapshot.vehicles.get(item)} now={now} />}
      />
    </View>
  );
}

/** Drawn again only if its own vehicle has changed, or its text may have. */
const Row = memo(function Row({ vehicle, now }: { vehicle: Vehicle | undefined; now: number }) {
  const session = useSession();
  const { t, format } = useWords();
  const colors = useColors();
  const screens = useScreens();
  const fences = useValue(session.fences);
  if (!vehicle) return null;
  const places = fenceNames(vehicle, fences).slice(0, 2);
  return (
    <Pressable
      role="button"
      onPress={() => screens.navigate('vehicle', { key: vehicle.key })}
      style={[styles.item, { borderColor: colors.line }]}
    >
      <StatusMark status={statusOf(vehicle)} />
      <View style={styles.fill}>
        <Text look="lead">
          {[labelOf(vehicle), vehicle.description?.plate].filter(Boolean).join(' · ')}
        </Text>
        <Text look="quiet">{[shortly(vehicle, t, format, now), ...places].join(' · ')}</Text>
      </View>
    </Pressable>
  );
});

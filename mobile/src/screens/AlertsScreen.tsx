// Alerts in words, newest first, until they are acknowledged.

import { memo, useState } from 'react';
import { FlatList, Pressable, View } from 'react-native';

import { HOUR_MS, useAlertsCompleteSince, useEarlier } from '@dashboard/alerts/earlier';
import { EVERYTHING, RANGES_H, passes } from '@dashboard/alerts/filter';
import { type Kind, TYPES, isUrgent, sentence } from '@dashboard/alerts/words';
import type { Alert } from '@dashboard/api/types';
import { useMay } from '@dashboard/api/user';
import { keyOf } from '@dashboard/fleet/vehicle';
import { useValue } from '@dashboard/ui/observable';

import { useNow, useOpenVehicle, useSession, useWords } from '../context';
import { useColors } from '../theme';
import { Button, Choice, ErrorText, Field, Text, styles } from '../ui';

const KINDS = Object.keys(TYPES) as Kind[];

export function AlertsScreen() {
  const session = useSession();
  const { t, format } = useWords();
  const now = useNow();
  const alerts = useValue(session.alerts);
  const done = useValue(session.acknowledged);
  const [device, setDevice] = useState('');
  const [kind, setKind] = useState<Kind | null>(null);
  const [hours, setHours] = useState<number>(EVERYTHING.hours);
  const [isAll, setAll] = useState(false);
  const isLoading = useEarlier(session, hours);
  const completeSinceMs = useAlertsCompleteSince(session, now - hours * HOUR_MS);
  const filter = { ...EVERYTHING, device, types: kind ? [...TYPES[kind]] : [] };
  const shown = alerts.filter(
    (alert) =>
      alert.ts >= now - hours * HOUR_MS &&
      (isAll || !(alert.event_id in done)) &&
      passes(alert, filter),
  );
  const ranges = RANGES_H.map((count) => {
    const isShort = count < 48;
    return [count, isShort ? t('range.hours', { count }) : t('range.days', { count: count / 24 })];
  }) as [number, string][];
  return (
    <View style={styles.fill}>
      <View style={styles.padded}>
        <Field isSearch label={t('alerts.device')} value={device} onChangeText={setDevice} />
        <Choice
          label={t('alerts.type')}
          options={KINDS.map((one) => [one, t(`kind.${one}`)] as const)}
          chosen={kind}
          onChoose={(one) => setKind(one === kind ? null : one)}
        />
        <Choice label={t('alerts.range')} options={ranges} chosen={hours} onChoose={setHours} />
        <Button
          text={t('alerts.unacknowledged')}
          isPressed={!isAll}
          onPress={() => setAll(!isAll)}
        />
        <Text look="quiet" role="status">
          {isLoading ? t('loading') : t('alerts.count', { count: shown.length })}
        </Text>
        {completeSinceMs !== null && (
          <Text look="quiet">{t('history.since', { time: format.time(completeSinceMs) })}</Text>
        )}
      </View>
      <FlatList
        data={shown}
        extraData={done}
        keyExtractor={({ event_id }) => event_id}
        keyboardShouldPersistTaps="handled"
        renderItem={({ item }) => <Row alert={item} isDone={item.event_id in done} />}
      />
    </View>
  );
}

/** An alert, which leads to its vehicle. */
const Row = memo(function Row({ alert, isDone }: { alert: Alert; isDone: boolean }) {
  const session = useSession();
  const { t, format } = useWords();
  const colors = useColors();
  const open = useOpenVehicle();
  const may = useMay('dispatcher');
  const [error, setError] = useState('');
  const acknowledge = () =>
    session
      .acknowledge(alert, true)
      .catch((problem: unknown) =>
        setError(problem instanceof Error ? problem.message : String(problem)),
      );
  const backgroundColor = isUrgent(alert) && !isDone ? colors.badSoft : colors.page;
  return (
    <View style={[styles.item, { borderColor: colors.line, backgroundColor }]}>
      <Pressable
        role="button"
        style={styles.fill}
        onPress={() => open(keyOf(alert, session.fleet.isByRegion))}
      >
        <Text>{sentence(alert, t, format)}</Text>
        <Text look="quiet">{format.time(alert.ts)}</Text>
        {!isDone && <ErrorText text={error} />}
      </Pressable>
      {isDone && <Text look="quiet">{t('alerts.acknowledged')}</Text>}
      {!isDone && may && (
        <Button text={t('alerts.acknowledge')} onPress={() => void acknowledge()} />
      )}
    </View>
  );
});

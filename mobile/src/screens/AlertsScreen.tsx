// Alerts in words, newest first. Open critical ones come before all others, at any age.

import { useState } from 'react';
import { FlatList, View } from 'react-native';

import { HOUR_MS, useAlertsCompleteSince, useEarlier } from '@dashboard/alerts/earlier';
import { EVERYTHING, RANGES_H, passes } from '@dashboard/alerts/filter';
import { isOpen } from '@dashboard/alerts/severity';
import { useValue } from '@dashboard/ui/observable';

import { useNow, useSession, useWords } from '../context';
import { Button, Choice, CompleteSince, Field, Text, styles } from '../ui';
import { AlertRow } from './AlertRow';

export function AlertsScreen() {
  const session = useSession();
  const { t } = useWords();
  const [filter, setFilter] = useState({ ...EVERYTHING, isOpen: true });
  const sinceMs = useNow() - filter.hours * HOUR_MS;
  const isLoading = useEarlier(session, filter.hours);
  const completeSinceMs = useAlertsCompleteSince(session, sinceMs);
  const done = useValue(session.acknowledged);
  const critical = useValue(session.critical);
  const pinned = new Set(critical.map(({ event_id }) => event_id));
  const others = useValue(session.alerts).filter(
    ({ ts, event_id }) => ts >= sinceMs && !pinned.has(event_id),
  );
  const shown = [...critical, ...others].filter(
    (alert) => passes(alert, filter) && (!filter.isOpen || isOpen(alert, done)),
  );
  const ranges = RANGES_H.map((count): [number, string] => [
    count,
    count < 48 ? t('range.hours', { count }) : t('range.days', { count: count / 24 }),
  ]);
  const header = (
    <View style={styles.padded}>
      <Field
        isSearch
        label={t('alerts.device')}
        value={filter.device}
        onChangeText={(device) => setFilter({ ...filter, device })}
      />
      <Choice
        label={t('alerts.range')}
        options={ranges}
        chosen={filter.hours}
        onChoose={(hours) => setFilter({ ...filter, hours })}
      />
      <View style={styles.row}>
        <Text look="quiet" role="status" style={styles.fill}>
          {isLoading ? t('loading') : t('alerts.count', { count: shown.length })}
        </Text>
        <Button
          text={t('alerts.unacknowledged')}
          isPressed={filter.isOpen}
          onPress={() => setFilter({ ...filter, isOpen: !filter.isOpen })}
        />
      </View>
      <CompleteSince ms={completeSinceMs} />
    </View>
  );
  return (
    <FlatList
      ListHeaderComponent={header}
      data={shown}
      keyExtractor={({ event_id }) => event_id}
      keyboardShouldPersistTaps="handled"
      renderItem={({ item }) => <AlertRow alert={item} />}
    />
  );
}

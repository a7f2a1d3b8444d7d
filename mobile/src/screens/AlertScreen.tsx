// One alert: its place on the map, and its acknowledgement for all users.

import type { NativeStackScreenProps } from '@react-navigation/native-stack';
import { useMutation } from '@tanstack/react-query';
import { ScrollView, View } from 'react-native';

import { isCritical, severityOf } from '@dashboard/alerts/severity';
import { sentence } from '@dashboard/alerts/words';
import type { Alert } from '@dashboard/api/types';
import { useMay } from '@dashboard/api/user';
import { keyOf } from '@dashboard/fleet/vehicle';
import { useValue } from '@dashboard/ui/observable';

import { type Routes, useScreens, useSession, useWords } from '../context';
import { FleetMap } from '../map/FleetMap';
import { Button, ErrorText, Heading, Text, styles } from '../ui';
import { SeverityAndTime } from './AlertRow';

export function AlertScreen({ route }: NativeStackScreenProps<Routes, 'alert'>) {
  const { alert } = route.params;
  // The banner can put another alert on this screen.
  return <Details key={alert.event_id} alert={alert} />;
}

function Details({ alert }: { alert: Alert }) {
  const session = useSession();
  const { t, format } = useWords();
  const screens = useScreens();
  const change = useMutation({
    mutationFn: (isDone: boolean) => session.acknowledge(alert, isDone),
  });
  const done = useValue(session.acknowledged)[alert.event_id];
  const isListed = useValue(session.critical).some(({ event_id }) => event_id === alert.event_id);
  // The session soon forgets the acknowledgement of an old critical alert.
  const wasDoneHere = change.isSuccess && change.variables && isCritical(alert) && !isListed;
  const isDone = done !== undefined || wasDoneHere;
  const mayChange = useMay('dispatcher') && severityOf(alert) !== 'info';
  const at = alert.position;
  return (
    <>
      {at && (
        <View style={styles.upperMap}>
          <FleetMap
            area={() => [at.lon, at.lat, at.lon, at.lat]}
            areaLabel={t('fact.position')}
            mark={at}
          />
        </View>
      )}
      <ScrollView contentContainerStyle={styles.padded}>
        <Heading text={sentence(alert, t, format)} />
        <SeverityAndTime alert={alert} isDone={isDone} />
        {done?.by && <Text>{t('alerts.acknowledgedBy', { user: done.by })}</Text>}
        {mayChange && (
          <Button
            isMain={!isDone}
            isDisabled={change.isPending}
            text={t(isDone ? 'alerts.reopen' : 'alerts.acknowledge')}
            onPress={() => change.mutate(!isDone)}
          />
        )}
        <ErrorText text={change.error?.message} />
        <Button
          text={t('alerts.vehicle', { device: alert.vehicle?.name ?? alert.device })}
          onPress={() => screens.navigate('vehicle', { key: keyOf(alert, session.fleet.keyForm) })}
        />
      </ScrollView>
    </>
  );
}

// An alert in a list. It has no button to acknowledge, because a new alert may move the rows just
// before the press.

import { Pressable, View } from 'react-native';

import { severityOf } from '@dashboard/alerts/severity';
import { sentence } from '@dashboard/alerts/words';
import type { Alert } from '@dashboard/api/types';
import { useValue } from '@dashboard/ui/observable';

import { useScreens, useSession, useWords } from '../context';
import { useColors } from '../theme';
import { Text, styles } from '../ui';

const LOOKS = { info: 'quiet', warning: 'risk', critical: 'bad' } as const;

export function SeverityAndTime({ alert, isDone }: { alert: Alert; isDone: boolean }) {
  const { t, format } = useWords();
  const severity = severityOf(alert);
  const parts = [t(`level.${severity}`), format.time(alert.ts), isDone && t('alerts.acknowledged')];
  return <Text look={isDone ? 'quiet' : LOOKS[severity]}>{parts.filter(Boolean).join(' · ')}</Text>;
}

export function AlertRow({ alert }: { alert: Alert }) {
  const { t, format } = useWords();
  const colors = useColors();
  const screens = useScreens();
  const isDone = alert.event_id in useValue(useSession().acknowledged);
  return (
    <Pressable
      role="button"
      style={[styles.item, { borderColor: colors.line }]}
      onPress={() => screens.navigate('alert', { alert })}
    >
      <View style={styles.fill}>
        <Text>{sentence(alert, t, format)}</Text>
        <SeverityAndTime alert={alert} isDone={isDone} />
      </View>
    </Pressable>
  );
}

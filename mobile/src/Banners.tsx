// Messages on every screen: missing data, and the newest open critical alert.

import { createContext, useContext } from 'react';
import { Pressable, View } from 'react-native';

import { sentence } from '@dashboard/alerts/words';
import type { Reach } from '@dashboard/api/failover';
import { missingShards } from '@dashboard/api/missingShards';
import { useValue } from '@dashboard/ui/observable';

import { useScreens, useSession, useWords } from './context';
import { useColors } from './theme';
import { ErrorText, Text, styles } from './ui';

export const ReachContext = createContext<Reach>('answers');

export function Banners() {
  const session = useSession();
  const { t, format } = useWords();
  const colors = useColors();
  const screens = useScreens();
  const reach = useContext(ReachContext);
  const problem = useValue(session.problem);
  const names = useValue(missingShards);
  const [alert, ...others] = useValue(session.critical);
  const missing = names && t('missingShards', { names });
  const trouble = reach === 'answers' ? (problem?.message ?? missing) : t(`reach.${reach}`);
  const more = others.length > 0 && t('alerts.moreCritical', { count: others.length });
  return (
    <View aria-live="assertive">
      {Boolean(trouble) && (
        <View style={[styles.banner, { backgroundColor: colors.badSoft }]}>
          <ErrorText text={trouble} />
        </View>
      )}
      {alert && (
        <Pressable
          role="link"
          style={[styles.banner, { backgroundColor: colors.bad }]}
          onPress={() => screens.navigate('alert', { alert })}
        >
          <Text look="lead" style={{ color: colors.panel }}>
            {sentence(alert, t, format)}
          </Text>
          <Text style={{ color: colors.panel }}>
            {[t('level.critical'), format.time(alert.ts), more].filter(Boolean).join(' · ')}
          </Text>
        </Pressable>
      )}
    </View>
  );
}

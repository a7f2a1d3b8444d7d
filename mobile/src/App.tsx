// The app: the sign-in, then four tabs, and the screens of one vehicle or alert above them.

import MaterialIcons from '@expo/vector-icons/MaterialIcons';
import { createBottomTabNavigator } from '@react-navigation/bottom-tabs';
import { DarkTheme, DefaultTheme, NavigationContainer } from '@react-navigation/native';
import { createNativeStackNavigator } from '@react-navigation/native-stack';
import { QueryClientProvider } from '@tanstack/react-query';
import { type ComponentProps, useEffect, useState } from 'react';
import { AppState, StatusBar } from 'react-native';
import { SafeAreaProvider, SafeAreaView } from 'react-native-safe-area-context';

import { type Reach, watchNode } from '@dashboard/api/failover';
import { queries } from '@dashboard/api/queries';
import { Session } from '@dashboard/live/session';
import { useValue } from '@dashboard/ui/observable';
import { useDescriptions } from '@dashboard/vehicles/descriptions';

import { Banners, ReachContext } from './Banners';
import { type Account, account, forget, keep } from './account';
import { type Routes, SessionContext, WordsContext, usePhoneWords, useWords } from './context';
import { AlertScreen } from './screens/AlertScreen';
import { AlertsScreen } from './screens/AlertsScreen';
import { CommandsScreen } from './screens/CommandsScreen';
import { FleetScreen } from './screens/FleetScreen';
import { MapScreen } from './screens/MapScreen';
import { SettingsScreen } from './screens/SettingsScreen';
import { SignInScreen } from './screens/SignInScreen';
import { VehicleScreen } from './screens/VehicleScreen';
import { useColors, useTheme } from './theme';
import { styles } from './ui';

const Tabs = createBottomTabNavigator();
const Stack = createNativeStackNavigator<Routes>();

export function App() {
  const words = usePhoneWords();
  const theme = useTheme();
  const colors = useColors();
  const kept = useValue(account);
  const known = theme === 'dark' ? DarkTheme : DefaultTheme;
  const navigation = {
    ...known,
    colors: {
      ...known.colors,
      primary: colors.accent,
      background: colors.page,
      card: colors.panel,
      text: colors.text,
      border: colors.line,
    },
  };
  return (
    <SafeAreaProvider style={{ backgroundColor: colors.page }}>
      <StatusBar barStyle={theme === 'dark' ? 'light-content' : 'dark-content'} />
      <WordsContext value={words}>
        <QueryClientProvider client={queries}>
          {kept?.isSignedIn ? (
            <NavigationContainer key={kept.server} theme={navigation}>
              <Fleet server={kept.server} />
            </NavigationContainer>
          ) : (
            <SignInScreen />
          )}
        </QueryClientProvider>
      </WordsContext>
    </SafeAreaProvider>
  );
}

/** The app of a signed-in user. */
function Fleet({ server }: { server: string }) {
  const { t } = useWords();
  const { session, reach } = useFleetSession(server);
  useDescriptions(session.fleet, useValue(session.config));
  const nameOf = (key: string) => session.fleet.snapshot.get().descriptions.get(key)?.name ?? key;
  return (
    <SessionContext value={session}>
      <ReachContext value={reach}>
        <Stack.Navigator screenOptions={{ headerBackButtonDisplayMode: 'minimal' }}>
          <Stack.Screen name="tabs" component={TabScreens} options={{ headerShown: false }} />
          <Stack.Group
            screenLayout={({ children }) => (
              <SafeAreaView edges={['bottom']} style={styles.fill}>
                <Banners />
                {children}
              </SafeAreaView>
            )}
          >
            <Stack.Screen
              name="vehicle"
              component={VehicleScreen}
              options={({ route }) => ({ title: nameOf(route.params.key) })}
            />
            <Stack.Screen
              name="commands"
              component={CommandsScreen}
              options={({ route }) => ({ title: nameOf(route.params.key) })}
            />
            <Stack.Screen
              name="alert"
              component={AlertScreen}
              options={{ title: t('earlier.alerted') }}
            />
          </Stack.Group>
        </Stack.Navigator>
      </ReachContext>
    </SessionContext>
  );
}

/** The data of the app. They continue on another node if this one dies. */
function useFleetSession(server: string) {
  const [session] = useState(() => new Session());
  const [reach, setReach] = useState<Reach>('answers');
  useEffect(() => {
    const change = (changes: Partial<Account>) => keep({ ...account.get()!, ...changes });
    const nodes = {
      own: () => server,
      all: () => account.get()?.nodes ?? [],
      move: (node: string) => change({ server: node }),
    };
    const stopWatching = watchNode(nodes, setReach);
    const stopLearning = session.config.subscribe(() =>
      change({ nodes: session.config.get()?.dashboard?.nodes ?? [] }),
    );
    const stopChecking = session.problem.subscribe(() => {
      if (session.problem.get()?.status === 401) forget();
    });
    const visibility = AppState.addEventListener('change', (state) =>
      session.setVisible(state === 'active'),
    );
    session.start(new URL(server), () => account.get()?.mqtt ?? null);
    return () => {
      stopWatching();
      stopLearning();
      stopChecking();
      visibility.remove();
      session.end();
      // The next user must not see the answers for this one.
      queries.clear();
    };
  }, [session, server]);
  return { session, reach };
}

function TabScreens() {
  const { t } = useWords();
  const options = (title: string, name: ComponentProps<typeof MaterialIcons>['name']) => ({
    title,
    // The default adds English words.
    tabBarAccessibilityLabel: title,
    tabBarIcon: (icon: { color: string; size: number }) => <MaterialIcons name={name} {...icon} />,
  });
  return (
    <Tabs.Navigator
      screenLayout={({ children }) => (
        <>
          <Banners />
          {children}
        </>
      )}
    >
      <Tabs.Screen name="map" component={MapScreen} options={options(t('app.map'), 'map')} />
      <Tabs.Screen
        name="fleet"
        component={FleetScreen}
        options={options(t('page.fleet'), 'local-shipping')}
      />
      <Tabs.Screen
        name="alerts"
        component={AlertsScreen}
        options={options(t('page.alerts'), 'notifications')}
      />
      <Tabs.Screen
        name="settings"
        component={SettingsScreen}
        options={options(t('settings'), 'settings')}
      />
    </Tabs.Navigator>
  );
}

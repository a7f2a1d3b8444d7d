// Leads to the dashboard in the browser of the phone. A web view would get no notifications.

import { useLocales } from 'expo-localization';
import { useEffect, useState } from 'react';
import { Button, Linking, ScrollView, StyleSheet, Text, TextInput } from 'react-native';

import { type Key, preferredLanguage, translator } from '@dashboard/i18n/text';

import { keepServer, keptServer, originOf } from './server';

/** Returns the mistake, if there is one. */
async function open(address: string): Promise<Key | null> {
  const server = originOf(address);
  if (!server) return 'app.server.how';
  keepServer(server);
  return Linking.openURL(`${server}/`).then(
    () => null,
    () => 'app.noBrowser' as const,
  );
}

export function App() {
  const t = translator(preferredLanguage(useLocales().map(({ languageTag }) => languageTag)));
  const [address, setAddress] = useState(() => keptServer() ?? '');
  const [mistake, setMistake] = useState<Key | null>(null);
  useEffect(() => {
    const known = keptServer();
    if (known) void open(known).then(setMistake);
  }, []);
  return (
    <ScrollView contentContainerStyle={styles.page} keyboardShouldPersistTaps="handled">
      <Text style={styles.text}>{t('app.install')}</Text>
      <Text style={styles.text}>{t('app.server')}</Text>
      <TextInput
        aria-label={t('app.server')}
        placeholder="https://fleet.example.com"
        inputMode="url"
        autoCapitalize="none"
        autoCorrect={false}
        style={[styles.text, styles.field]}
        value={address}
        onChangeText={setAddress}
      />
      {mistake && (
        <Text role="alert" style={styles.text}>
          {t(mistake)}
        </Text>
      )}
      <Button
        title={t('app.continue')}
        color="#0b6e57"
        onPress={() => void open(address).then(setMistake)}
      />
    </ScrollView>
  );
}

const styles = StyleSheet.create({
  page: { flexGrow: 1, justifyContent: 'center', padding: 24, gap: 12, backgroundColor: '#fff' },
  text: { fontSize: 16, color: '#17202a' },
  // Fingers need 44 points.
  field: { minHeight: 44, paddingHorizontal: 12, borderWidth: 1, borderRadius: 10 },
});

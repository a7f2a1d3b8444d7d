// Chooses a server, and signs in where it asks for a user.

import { useState } from 'react';
import { ScrollView } from 'react-native';
import { SafeAreaView } from 'react-native-safe-area-context';

import { Refused, setNode } from '@dashboard/api/client';
import { token } from '@dashboard/api/token';
import { readUser, signIn } from '@dashboard/api/user';

import { account, keep, originOf } from '../account';
import { useWords } from '../context';
import { Button, ErrorText, Field, Text, styles } from '../ui';

interface Given {
  username: string;
  /** A password, or a token. */
  secret: string;
  hasToken: boolean;
}

/** Signs in on a server; without `given`, as on one that asks for no user. */
async function enter(server: string, given: Given | null): Promise<void> {
  setNode(server);
  // The token of another server is not for this one.
  token.set(null);
  const user =
    given && !given.hasToken ? { username: given.username, password: given.secret } : null;
  if (given) await signIn(user ?? { token: given.secret });
  const known = await readUser();
  // MQTT has the same users, except those of a directory.
  const mqtt = known.user?.startsWith('ldap:') ? null : user;
  keep({ server, isSignedIn: true, nodes: [], token: token.get(), mqtt });
}

export function SignInScreen() {
  const { t } = useWords();
  // A session that has ended leaves its server.
  const known = account.get();
  const [address, setAddress] = useState(known?.server ?? '');
  const [asksUser, setAsksUser] = useState(false);
  const [given, setGiven] = useState<Given>({ username: '', secret: '', hasToken: false });
  const [error, setError] = useState('');
  const [isBusy, setBusy] = useState(false);
  const submit = async () => {
    const server = originOf(address);
    if (!server) return setError(t('app.server.how'));
    setBusy(true);
    setError('');
    try {
      await enter(server, asksUser ? given : null);
    } catch (problem) {
      setBusy(false);
      // A server of another kind lacks the route.
      const refusal = problem instanceof Refused && problem.status !== 404 ? problem : null;
      if (refusal?.status === 401 && !asksUser) setAsksUser(true);
      else setError(refusal?.message || t('app.server.silent', { server }));
    }
  };
  return (
    <SafeAreaView style={styles.fill}>
      <ScrollView contentContainerStyle={styles.padded} keyboardShouldPersistTaps="handled">
        <Text look="lead" role="heading">
          Meridian
        </Text>
        <Field
          label={t('app.server')}
          placeholder="https://fleet.example.com"
          inputMode="url"
          value={address}
          onChangeText={(text) => {
            setAddress(text);
            setAsksUser(false);
            setGiven({ ...given, secret: '' });
          }}
        />
        {asksUser && <UserFields given={given} onChange={setGiven} />}
        <ErrorText text={error} />
        <Button
          isMain
          isDisabled={isBusy}
          text={t(asksUser ? 'signIn' : 'app.continue')}
          onPress={() => void submit()}
        />
      </ScrollView>
    </SafeAreaView>
  );
}

function UserFields({ given, onChange }: { given: Given; onChange: (given: Given) => void }) {
  const { t } = useWords();
  const { username, secret, hasToken } = given;
  return (
    <>
      {!hasToken && (
        <Field
          label={t('signIn.user')}
          autoComplete="username"
          value={username}
          onChangeText={(text) => onChange({ ...given, username: text })}
        />
      )}
      <Field
        label={t(hasToken ? 'signIn.token' : 'signIn.password')}
        autoComplete={hasToken ? 'off' : 'current-password'}
        secureTextEntry
        value={secret}
        onChangeText={(text) => onChange({ ...given, secret: text })}
      />
      <Button
        text={t(hasToken ? 'signIn.withPassword' : 'signIn.withToken')}
        onPress={() => onChange({ ...given, secret: '', hasToken: !hasToken })}
      />
    </>
  );
}

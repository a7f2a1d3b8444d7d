// The server and the user of the app, and the way out.

import { useMutation } from '@tanstack/react-query';
import { ScrollView } from 'react-native';

import { signOut, user } from '@dashboard/api/user';
import { useValue } from '@dashboard/ui/observable';

import { account, forget } from '../account';
import { useSession, useWords } from '../context';
import { Button, ErrorText, Text, styles } from '../ui';

export function SettingsScreen() {
  const { t } = useWords();
  const link = useValue(useSession().link);
  const known = useValue(user);
  const kept = useValue(account)!;
  const leave = useMutation({ mutationFn: signOut, onSuccess: forget });
  return (
    <ScrollView contentContainerStyle={styles.padded}>
      <Text look="lead">{kept.server}</Text>
      <Text>{`${t('settings.live')}: ${t(`link.${link}`)}`}</Text>
      {known?.user && <Text>{t('signIn.as', { user: known.user })}</Text>}
      {known?.regions && (
        <Text look="quiet">
          {t('signIn.regions', { regions: known.regions.join(', ') || '–' })}
        </Text>
      )}
      {kept.token && (
        <Button text={t('signOut')} isDisabled={leave.isPending} onPress={() => leave.mutate()} />
      )}
      <ErrorText text={leave.error?.message} />
      {/* A server that is gone for good must not keep the app. */}
      {(!kept.token || leave.isError) && <Button text={t('app.server.other')} onPress={forget} />}
    </ScrollView>
  );
}

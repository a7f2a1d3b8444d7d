// Commands to one vehicle: a form that sends one, and the states of the last ones.

import type { NativeStackScreenProps } from '@react-navigation/native-stack';
import { useMutation } from '@tanstack/react-query';
import { useState } from 'react';
import { ScrollView, View } from 'react-native';

import { Refused, call, segment } from '@dashboard/api/client';
import type { Command } from '@dashboard/api/types';
import { useMay } from '@dashboard/api/user';
import { type Named, pathOf } from '@dashboard/fleet/past';
import {
  EXPIRIES_S,
  NAME_MAX,
  PAYLOAD_MAX,
  USUAL_EXPIRY_S,
  commandInWords,
  mayWithdraw,
  usePolledList,
} from '@dashboard/vehicles/command';

import { type Routes, useWords } from '../context';
import { Button, Choice, ErrorText, Field, Heading, Text, styles } from '../ui';

const EMPTY = { name: '', payload: '', expires_in_s: USUAL_EXPIRY_S };

export function CommandsScreen({ route }: NativeStackScreenProps<Routes, 'commands'>) {
  const vehicle = route.params;
  const { t } = useWords();
  const maySend = useMay('dispatcher');
  const { list, error, reload } = usePolledList<Command>(pathOf(vehicle, 'commands'));
  return (
    <ScrollView contentContainerStyle={styles.padded} keyboardShouldPersistTaps="handled">
      {maySend && <Form vehicle={vehicle} onChange={reload} />}
      <Heading text={t('command.title')} />
      <ErrorText text={error} />
      {list?.length === 0 && <Text look="quiet">{t('command.none')}</Text>}
      {list?.map((command) => (
        <Sent key={command.id} command={command} vehicle={vehicle} onChange={reload} />
      ))}
    </ScrollView>
  );
}

interface Props {
  vehicle: Named;
  /** Also called after a failure, because the node may have made the change. */
  onChange: () => void;
}

function Form({ vehicle, onChange }: Props) {
  const { t, format } = useWords();
  const [draft, setDraft] = useState(EMPTY);
  const body = { ...draft, name: draft.name.trim() };
  const send = useMutation({
    mutationFn: () => call(pathOf(vehicle, 'commands'), { method: 'POST', body }),
    onSuccess: () => setDraft(EMPTY),
    onSettled: onChange,
  });
  return (
    <>
      <Field
        label={t('command.name')}
        maxLength={NAME_MAX}
        value={draft.name}
        onChangeText={(name) => setDraft({ ...draft, name })}
      />
      <Field
        label={t('command.payload')}
        maxLength={PAYLOAD_MAX}
        value={draft.payload}
        onChangeText={(payload) => setDraft({ ...draft, payload })}
      />
      <Text>{t('command.expiry')}</Text>
      <Choice
        label={t('command.expiry')}
        options={EXPIRIES_S.map((seconds) => [seconds, format.duration(1000 * seconds)] as const)}
        chosen={draft.expires_in_s}
        onChoose={(expires_in_s) => setDraft({ ...draft, expires_in_s })}
      />
      <Button
        isMain
        isDisabled={send.isPending || !body.name}
        text={t('command.send')}
        onPress={() => send.mutate()}
      />
      {send.error && <ErrorText text={`${t('command.failed')}\n${send.error.message}`} />}
    </>
  );
}

function Sent({ command, vehicle, onChange }: Props & { command: Command }) {
  const { t, format } = useWords();
  const maySend = useMay('dispatcher');
  const path = pathOf(vehicle, `commands/${segment(command.id)}/withdraw`);
  const { mutate, error, isPending } = useMutation({
    mutationFn: () => call(path, { method: 'POST' }),
    onSettled: onChange,
  });
  const isTooLate = error instanceof Refused && error.status === 409;
  const { fate, origin } = commandInWords(command, t, format);
  return (
    <View style={styles.row}>
      <View style={styles.fill}>
        <Text style={styles.strong}>
          {command.name} {command.payload}
        </Text>
        <Text>{fate}</Text>
        {Boolean(command.answer) && <Text selectable>{command.answer}</Text>}
        <Text look="quiet">{origin}</Text>
        {error && command.state !== 'withdrawn' && (
          <ErrorText
            text={
              isTooLate ? t('command.tooLate') : `${t('command.notWithdrawn')}\n${error.message}`
            }
          />
        )}
      </View>
      {maySend && mayWithdraw(command) && (
        <Button text={t('command.withdraw')} isDisabled={isPending} onPress={() => mutate()} />
      )}
    </View>
  );
}

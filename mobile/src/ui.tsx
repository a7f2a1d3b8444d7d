// Texts, buttons and fields in the colours of the app.

import MaterialIcons from '@expo/vector-icons/MaterialIcons';
import { type ComponentProps, useState } from 'react';
import {
  Image,
  Pressable,
  StyleSheet,
  Text as NativeText,
  TextInput,
  type TextInputProps,
  type TextProps,
  View,
} from 'react-native';

import type { Status } from '@dashboard/fleet/vehicle';

import { useWords } from './context';
import { useColors } from './theme';

/** The pictures of vehicles, on the map and in lists: each state has a shape of its own. */
export const PICTURES = {
  moving: require('../pictures/moving.png') as number,
  'moving-anywhere': require('../pictures/moving-anywhere.png') as number,
  parked: require('../pictures/parked.png') as number,
  critical: require('../pictures/critical.png') as number,
  offline: require('../pictures/offline.png') as number,
};

interface Props extends TextProps {
  look?: 'lead' | 'quiet' | 'bad' | 'risk';
}

export function Text({ look, style, ...props }: Props) {
  const colors = useColors();
  const color = colors[!look || look === 'lead' ? 'text' : look];
  return (
    <NativeText
      {...props}
      style={[styles.text, look === 'lead' && styles.lead, { color }, style]}
    />
  );
}

/** An error, which screen readers say at once. */
export function ErrorText({ text }: { text: string | undefined }) {
  return text ? (
    <Text look="bad" role="alert">
      {text}
    </Text>
  ) : null;
}

export function Heading({ text }: { text: string }) {
  return (
    <Text look="lead" role="heading">
      {text}
    </Text>
  );
}

/** Names on the left, and their values on the right. */
export function Facts({ facts }: { facts: string[][] }) {
  return facts.map(([name, value]) => (
    <View key={name} style={styles.row}>
      <Text look="quiet" style={styles.fill}>
        {name}
      </Text>
      <Text>{value}</Text>
    </View>
  ));
}

/** Says that a list lacks the first part of its period. */
export function CompleteSince({ ms }: { ms: number | null | undefined }) {
  const { t, format } = useWords();
  return ms ? <Text look="quiet">{t('history.since', { time: format.time(ms) })}</Text> : null;
}

export function StatusMark({ status }: { status: Status }) {
  const { t } = useWords();
  return <Image source={PICTURES[status]} style={styles.mark} alt={t(`status.${status}`)} />;
}

interface ButtonProps {
  text: string;
  /** Takes the place of the text, which screen readers still say. */
  icon?: ComponentProps<typeof MaterialIcons>['name'];
  onPress: () => void;
  isMain?: boolean;
  isDisabled?: boolean;
  /** For buttons that stay pressed. */
  isPressed?: boolean;
}

export function Button({ text, icon, onPress, isMain, isDisabled, isPressed }: ButtonProps) {
  const colors = useColors();
  const backgroundColor = isMain ? colors.accent : isPressed ? colors.accentSoft : colors.panel;
  const borderColor = isMain || isPressed ? colors.accent : colors.line;
  return (
    <Pressable
      role="button"
      aria-label={text}
      aria-disabled={isDisabled}
      aria-selected={isPressed}
      disabled={isDisabled}
      onPress={onPress}
      style={[styles.button, { backgroundColor, borderColor }, isDisabled && styles.disabled]}
    >
      {icon ? (
        <MaterialIcons name={icon} size={22} color={colors.text} />
      ) : (
        <Text style={[isMain && { color: colors.onAccent }, isPressed && styles.strong]}>
          {text}
        </Text>
      )}
    </Pressable>
  );
}

/** Buttons of which one is chosen, or none. */
export function Choice<T extends string | number>(props: {
  label: string;
  options: readonly (readonly [value: T, text: string])[];
  chosen: T | null;
  onChoose: (value: T) => void;
}) {
  return (
    <View role="group" aria-label={props.label} style={styles.row}>
      {props.options.map(([value, text]) => (
        <Button
          key={value}
          text={text}
          isPressed={value === props.chosen}
          onPress={() => props.onChoose(value)}
        />
      ))}
    </View>
  );
}

/** A field with its label, which becomes the hint of an empty search field. */
export function Field({
  label,
  isSearch,
  ...props
}: TextInputProps & { label: string; isSearch?: boolean }) {
  const colors = useColors();
  const [hasFocus, setFocus] = useState(false);
  return (
    <View>
      {!isSearch && <Text>{label}</Text>}
      <TextInput
        {...props}
        aria-label={label}
        autoCapitalize="none"
        autoCorrect={false}
        placeholder={isSearch ? label : props.placeholder}
        placeholderTextColor={colors.quiet}
        onFocus={() => setFocus(true)}
        onBlur={() => setFocus(false)}
        style={[
          styles.field,
          { color: colors.text, backgroundColor: colors.panel },
          { borderColor: hasFocus ? colors.accent : colors.line },
        ]}
      />
    </View>
  );
}

export const styles = StyleSheet.create({
  fill: { flex: 1 },
  padded: { padding: 16, gap: 12 },
  banner: { paddingHorizontal: 16, paddingVertical: 8 },
  disabled: { opacity: 0.5 },
  upperMap: { height: '40%' },
  row: { flexDirection: 'row', flexWrap: 'wrap', alignItems: 'center', gap: 8 },
  text: { fontSize: 16, lineHeight: 22 },
  lead: { fontSize: 18, lineHeight: 25, fontWeight: '600' },
  strong: { fontWeight: '600' },
  mark: { width: 26, height: 26 },
  // Fingers need 44 points.
  button: {
    minHeight: 44,
    paddingHorizontal: 11,
    borderWidth: 1,
    borderRadius: 10,
    flexDirection: 'row',
    alignItems: 'center',
    justifyContent: 'center',
  },
  field: { minHeight: 44, paddingHorizontal: 12, borderWidth: 1, borderRadius: 10, fontSize: 16 },
  item: {
    paddingHorizontal: 16,
    paddingVertical: 12,
    borderBottomWidth: 1,
    flexDirection: 'row',
    alignItems: 'center',
    gap: 12,
  },
});

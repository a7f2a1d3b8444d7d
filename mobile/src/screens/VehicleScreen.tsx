// One vehicle: its trail on the map, what it does in words, its last alerts and trips.

import type { NativeStackScreenProps } from '@react-navigation/native-stack';
import { type ReactNode, useCallback, useEffect, useMemo, useState } from 'react';
import { ScrollView, StyleSheet, View } from 'react-native';

import { HOUR_MS, useAlertsCompleteSince } from '@dashboard/alerts/earlier';
import { sentence } from '@dashboard/alerts/words';
import { lastHours, readTrips, usePast } from '@dashboard/fleet/past';
import { TRAIL_HOURS, readTrail, trailPoints } from '@dashboard/fleet/trail';
import { type Vehicle, isAbout } from '@dashboard/fleet/vehicle';
import { factsOf, sentences, tripInWords, wayInWords } from '@dashboard/fleet/words';
import { boxAround } from '@dashboard/geo/geo';
import { useValue } from '@dashboard/ui/observable';

import { type Routes, useNow, useSession, useWords } from '../context';
import { FleetMap } from '../map/FleetMap';
import { Button, Choice, Text, styles } from '../ui';

const ALERTS_SHOWN = 5;

export function VehicleScreen({ route }: NativeStackScreenProps<Routes, 'vehicle'>) {
  const session = useSession();
  const { t } = useWords();
  const vehicle = useValue(session.fleet.snapshot).vehicles.get(route.params.vehicle);
  if (!vehicle) return <Text style={styles.padded}>{t('vehicle.unknown')}</Text>;
  return (
    <View style={styles.fill}>
      <Way vehicle={vehicle} />
      <ScrollView contentContainerStyle={styles.padded}>
        <Facts vehicle={vehicle} />
        <Alerts vehicle={vehicle} />
        <Trips vehicle={vehicle} />
      </ScrollView>
    </View>
  );
}

/** The map with the trail of the last hours. */
function Way({ vehicle }: { vehicle: Vehicle }) {
  const session = useSession();
  const { t, format } = useWords();
  const { key, device, region, fix } = vehicle;
  const [hours, setHours] = useState<number>(TRAIL_HOURS[0]);
  const [isFollowed, setFollowed] = useState(false);
  useEffect(() => {
    session.open({ device, region });
    return () => session.open(null);
  }, [session, device, region]);
  const read = useCallback(
    (signal: AbortSignal) => readTrail({ device, region }, lastHours(hours), signal),
    [device, region, hours],
  );
  // A node that does not answer is reported above all screens.
  const { answer } = usePast(session, read);
  const trail = useMemo(
    () => trailPoints(answer?.data ?? [], fix, format.time),
    [answer, fix, format],
  );
  const ranges = TRAIL_HOURS.map((count) => [count, t('range.hours', { count })] as const);
  return (
    <>
      <View style={own.map}>
        <FleetMap
          area={() => boxAround(trail.map(({ at }) => at))!}
          areaLabel={t('vehicle.showTrail')}
          chosen={key}
          trail={trail}
          followed={isFollowed ? [fix.lon, fix.lat] : null}
          onDrag={() => setFollowed(false)}
        />
      </View>
      <View style={[styles.padded, styles.row]}>
        <Button
          text={t('vehicle.follow')}
          isPressed={isFollowed}
          onPress={() => setFollowed(!isFollowed)}
        />
        <Choice label={t('vehicle.trail')} options={ranges} chosen={hours} onChoose={setHours} />
      </View>
      {typeof answer?.completeSinceMs === 'number' && (
        <Text look="quiet" style={styles.padded}>
          {t('history.trailSince', { time: format.time(answer.completeSinceMs) })}
        </Text>
      )}
    </>
  );
}

function Facts({ vehicle }: { vehicle: Vehicle }) {
  const { t, format } = useWords();
  const fences = useValue(useSession().fences);
  const now = useNow();
  return (
    <>
      {sentences(vehicle, fences, t, format, now).map((text, at) => (
        <Text key={text} look={at ? 'quiet' : 'lead'}>
          {text}
        </Text>
      ))}
      {factsOf(vehicle, t, format).map(([name, value]) => (
        <Text key={name}>{`${name}: ${value}`}</Text>
      ))}
    </>
  );
}

function Section({ title, children }: { title: string; children: ReactNode }) {
  return (
    <>
      <Text look="lead" role="heading">
        {title}
      </Text>
      {children}
    </>
  );
}

/** Says that a list lacks the first part of its period. */
function CompleteSince({ ms }: { ms: number | null | undefined }) {
  const { t, format } = useWords();
  if (typeof ms !== 'number') return null;
  return <Text look="quiet">{t('history.since', { time: format.time(ms) })}</Text>;
}

function Alerts({ vehicle }: { vehicle: Vehicle }) {
  const { t, format } = useWords();
  const session = useSession();
  const alerts = useValue(session.alerts);
  const completeSinceMs = useAlertsCompleteSince(session, useNow() - HOUR_MS);
  const own = alerts.filter((alert) => isAbout(alert, vehicle)).slice(0, ALERTS_SHOWN);
  return (
    <Section title={t('vehicle.alerts')}>
      {!own.length && completeSinceMs === null && <Text look="quiet">{t('vehicle.noAlerts')}</Text>}
      {own.map((alert) => (
        <Text key={alert.event_id}>{`${format.time(alert.ts)} ${sentence(alert, t, format)}`}</Text>
      ))}
      <CompleteSince ms={completeSinceMs} />
    </Section>
  );
}

function Trips({ vehicle: { device, region } }: { vehicle: Vehicle }) {
  const { t, format } = useWords();
  const read = useCallback(
    (signal: AbortSignal) => readTrips({ device, region }, lastHours(24), signal),
    [device, region],
  );
  const session = useSession();
  const fences = useValue(session.fences);
  const { answer } = usePast(session, read);
  return (
    <Section title={t('vehicle.trips')}>
      {answer?.data.length === 0 && answer.completeSinceMs === null && (
        <Text look="quiet">{t('vehicle.noTrips')}</Text>
      )}
      {[...(answer?.data ?? [])].reverse().map((trip) => (
        <View key={trip.start.ts}>
          <Text>{wayInWords(trip, fences, t)}</Text>
          <Text look="quiet">{tripInWords(trip, t, format)}</Text>
        </View>
      ))}
      <CompleteSince ms={answer?.completeSinceMs} />
    </Section>
  );
}

const own = StyleSheet.create({ map: { height: '40%' } });

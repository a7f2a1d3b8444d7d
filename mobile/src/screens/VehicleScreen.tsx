// One vehicle: what it does now, and the way, the trips and the alerts of a day.

import { useFocusEffect } from '@react-navigation/native';
import type { NativeStackScreenProps } from '@react-navigation/native-stack';
import { useCallback, useMemo, useState } from 'react';
import { FlatList, View } from 'react-native';

import { sentence } from '@dashboard/alerts/words';
import { queries } from '@dashboard/api/queries';
import type { Alert, Trip } from '@dashboard/api/types';
import { useDay, useDaySums } from '@dashboard/fleet/day';
import type { Entries } from '@dashboard/fleet/past';
import { trailPoints } from '@dashboard/fleet/trail';
import type { Vehicle } from '@dashboard/fleet/vehicle';
import { factsOf, sentences, timesInWords, wayInWords } from '@dashboard/fleet/words';
import { boxAround } from '@dashboard/geo/geo';
import { addDays, dateOf, spanOf } from '@dashboard/i18n/calendar';
import { useValue } from '@dashboard/ui/observable';

import { type Routes, useNow, useScreens, useSession, useWords } from '../context';
import { FleetMap } from '../map/FleetMap';
import { Button, CompleteSince, ErrorText, Facts, Heading, Text, styles } from '../ui';
import { SeverityAndTime } from './AlertRow';

/** The present day grows, and is read again after this time. */
const TODAY_AGAIN_MS = 60_000;

export function VehicleScreen({ route }: NativeStackScreenProps<Routes, 'vehicle'>) {
  const { t } = useWords();
  const { vehicles, isLoaded } = useValue(useSession().fleet.snapshot);
  const vehicle = vehicles.get(route.params.key);
  if (vehicle) return <Day vehicle={vehicle} />;
  return <Text style={styles.padded}>{t(isLoaded ? 'vehicle.unknown' : 'loading')}</Text>;
}

/** Keeps the vehicle and its present day current while its screen is the upper one. */
function useCurrent({ device, region }: Vehicle, isToday: boolean): void {
  const session = useSession();
  useFocusEffect(
    useCallback(() => {
      session.open({ device, region });
      const readAgain = () => void queries.invalidateQueries({ queryKey: ['past'] });
      const timer = isToday ? setInterval(readAgain, TODAY_AGAIN_MS) : undefined;
      return () => {
        clearInterval(timer);
        session.open(null);
      };
    }, [session, device, region, isToday]),
  );
}

function Day({ vehicle }: { vehicle: Vehicle }) {
  const session = useSession();
  const words = useWords();
  const { t, format, zone } = words;
  const today = dateOf(useNow(), zone);
  const [date, setDate] = useState(today);
  const day = useMemo(() => spanOf(date, date, zone), [date, zone]);
  useCurrent(vehicle, date === today);
  const { trips, way, alerts, alertsSinceMs, error } = useDay(session, vehicle, day, null);
  const summed = useDaySums(session, vehicle, date, words);
  const last = date === today ? vehicle.fix : null;
  const trail = useMemo(
    () => trailPoints(way?.data ?? [], last, format.clock, trips?.data),
    [way, last, format, trips],
  );
  const { lon, lat } = way?.before ?? vehicle.fix;
  const header = (
    <View style={styles.padded}>
      <Present vehicle={vehicle} />
      <DayChoice date={date} today={today} onChoose={setDate} />
      <ErrorText text={error ?? summed.error} />
      <Facts facts={summed.sums} />
      {trips && <Trips trips={trips} dayMs={day.sinceMs} />}
      <CompleteSince ms={way?.completeSinceMs ?? trips?.completeSinceMs} />
      {alerts.length > 0 && <Heading text={t('page.alerts')} />}
      <CompleteSince ms={alertsSinceMs} />
    </View>
  );
  return (
    <>
      <View style={styles.upperMap}>
        <FleetMap
          area={() => boxAround(trail.map(({ at }) => at)) ?? [lon, lat, lon, lat]}
          areaLabel={t('vehicle.showTrail')}
          subject={way && date}
          isPast={!last}
          chosen={vehicle.key}
          trail={trail}
        />
      </View>
      <FlatList
        ListHeaderComponent={header}
        data={alerts}
        keyExtractor={({ event_id }) => event_id}
        renderItem={({ item }) => <DayAlert alert={item} />}
        ListFooterComponent={last ? <Facts facts={factsOf(vehicle, t, format)} /> : undefined}
        ListFooterComponentStyle={styles.padded}
      />
    </>
  );
}

function Present({ vehicle }: { vehicle: Vehicle }) {
  const { t, format } = useWords();
  const screens = useScreens();
  const [doing, heard] = sentences(vehicle, useValue(useSession().fences), t, format, useNow());
  return (
    <View style={styles.row}>
      <View style={styles.fill}>
        <Text look="lead">{doing}</Text>
        <Text look="quiet">{heard}</Text>
      </View>
      <Button
        text={t('command.title')}
        onPress={() => screens.navigate('commands', { key: vehicle.key })}
      />
    </View>
  );
}

function DayChoice(props: { date: string; today: string; onChoose: (date: string) => void }) {
  const { date, today, onChoose } = props;
  const { t, format } = useWords();
  return (
    <View style={styles.row}>
      <View style={styles.fill}>
        <Heading text={date === today ? t('period.today') : format.day(date)} />
      </View>
      <Button
        icon="chevron-left"
        text={t('earlier.dayBefore')}
        onPress={() => onChoose(addDays(date, -1))}
      />
      <Button
        icon="chevron-right"
        text={t('earlier.dayAfter')}
        isDisabled={date >= today}
        onPress={() => onChoose(addDays(date, 1))}
      />
    </View>
  );
}

function Trips({ trips, dayMs }: { trips: Entries<Trip>; dayMs: number }) {
  const { t, format } = useWords();
  const fences = useValue(useSession().fences);
  if (!trips.data.length && trips.completeSinceMs === null)
    return <Text look="quiet">{t('earlier.noTrips')}</Text>;
  return trips.data.map((trip) => (
    <View key={trip.start.ts}>
      <Text style={styles.strong}>
        {timesInWords(trip, t, format, dayMs)} · {format.distance(trip.distance_m)}
      </Text>
      <Text>{wayInWords(trip, fences, t)}</Text>
      {trip.carried && <Text look="quiet">{t('trip.carried')}</Text>}
    </View>
  ));
}

/** Without its acknowledgement, which the session knows only for recent alerts. */
function DayAlert({ alert }: { alert: Alert }) {
  const { t, format } = useWords();
  return (
    <View style={styles.banner}>
      <Text>{sentence(alert, t, format)}</Text>
      <SeverityAndTime alert={alert} isDone={false} />
    </View>
  );
}

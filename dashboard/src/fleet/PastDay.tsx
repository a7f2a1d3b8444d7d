// One past day of a vehicle: its place at a chosen time, its way, and its trips.
//
// address ─► **past day** ─► history of the node ─► slider, map

import { useEffect, useMemo, useRef, useState } from 'react';

import { NearAddress } from '../addresses/NearAddress';
import { useNearTown } from '../addresses/useNearTown';
import { sentence } from '../alerts/words';
import type { Alert, Fix, Trip } from '../api/types';
import { useShared } from '../context';
import { boxAround } from '../geo/geo';
import { type Span, addDays, clockTimeOf, dateOf, momentOf, spanOf } from '../i18n/calendar';
import { largeMarker } from '../map/markers';
import { link, rewrite } from '../route';
import { useWords } from '../settings';
import { DateInput } from '../ui/DateInput';
import { Icon } from '../ui/Icon';
import { useNow } from '../ui/clock';
import { ErrorText } from '../ui/messages';
import { useValue } from '../ui/observable';
import { DaySums } from './DaySums';
import { Timeline } from './Timeline';
import { Trips } from './Trips';
import { hoursAround } from './chart';
import { useDay } from './day';
import { lastUpTo, spanOfTrip } from './replay';
import { trailPoints } from './trail';
import type { Status, Vehicle } from './vehicle';
import { placeInWords } from './words';

/** Browsers limit how often a page may change its address. */
const ADDRESS_DELAY_MS = 400;

/** A time, and the beginning of the trip that is shown alone. */
export interface Moment {
  atMs: number;
  tripMs: number | null;
}

export function PastDay({ vehicle, asked }: { vehicle: Vehicle; asked: Moment }) {
  const { session } = useShared();
  const { t, zone } = useWords();
  const now = useNow();
  const [{ atMs, tripMs }, setMoment] = useMoment(vehicle.key, asked);
  // The day stays while one of its trips is shown, also beyond midnight.
  const [opened, setOpened] = useState(() => dateOf(tripMs ?? atMs, zone));
  const date = tripMs === null ? dateOf(atMs, zone) : opened;
  const day = useMemo(() => spanOf(date, date, zone), [date, zone]);
  const { trips, trip, way, alerts, alertsSinceMs, error } = useDay(session, vehicle, day, tripMs);
  // The timeline includes a typed time. It must not change while its own slider moves.
  const [typedMs, setTyped] = useState(atMs);
  const range = trip ? spanOfTrip(trip, now) : busyHours(day, trips?.data, alerts, typedMs);
  const isMoving = trips?.data.some(
    ({ start, end }) => start.ts <= atMs && atMs < (end?.ts ?? now),
  );
  const fix = way && (lastUpTo(way.data, atMs) ?? way.before);
  const choose = (one: Trip) => {
    setOpened(date);
    if (one !== trip) setMoment({ atMs: one.start.ts, tripMs: one.start.ts });
    else setMoment({ atMs: Math.min(Math.max(atMs, day.sinceMs), day.untilMs), tripMs: null });
  };
  const goTo = (other: string, clockTime: string) => {
    const ms = momentOf(other, clockTime, zone);
    setTyped(ms);
    setMoment({ atMs: ms, tripMs: null });
  };
  useWay(way?.data, trips?.data, fix, `${date} ${trip?.start.ts}`);
  useMarker(fix, isMoving ? 'moving' : 'parked', vehicle.description?.icon);
  return (
    <>
      <DayAndTime date={date} clockTime={clockTimeOf(atMs, zone)} onChange={goTo} />
      <Answer fix={fix} atMs={atMs} alerts={alerts} isFailed={Boolean(error)} />
      {fix && <NearAddress place={fix} />}
      <ErrorText text={error} />
      <Timeline
        key={date}
        range={range}
        trips={trips?.data}
        points={way?.data}
        alerts={alerts}
        atMs={atMs}
        onMove={(ms) => setMoment({ atMs: ms, tripMs })}
      />
      <CompleteSince part="trail" sinceMs={way?.completeSinceMs} />
      <CompleteSince part="alerts" sinceMs={alertsSinceMs} />
      <DaySums vehicle={vehicle} date={date} />
      <section>
        <h2>{t('earlier.trips')}</h2>
        <Trips
          vehicleKey={vehicle.key}
          trips={trips}
          none={t('earlier.noTrips')}
          dayMs={day.sinceMs}
          chosen={trip}
          onChoose={choose}
        />
      </section>
      <Links vehicleKey={vehicle.key} date={date} />
      <p className="quiet">{t('zone.note', { zone })}</p>
    </>
  );
}

function CompleteSince({ part, sinceMs }: { part: 'trail' | 'alerts'; sinceMs?: number | null }) {
  const { t, format } = useWords();
  if (typeof sinceMs !== 'number') return null;
  return <p className="quiet">{t(`history.${part}Since`, { time: format.time(sinceMs) })}</p>;
}

/** The part of a day with its trips, its alerts and one more time. */
function busyHours(day: Span, trips: Trip[] | undefined, alerts: Alert[], alsoMs: number): Span {
  if (!trips?.length) return day;
  const ends = trips.flatMap(({ start, end }) => [start.ts, end?.ts ?? day.untilMs]);
  return hoursAround([alsoMs, ...ends, ...alerts.map(({ ts }) => ts)], day);
}

/** The shown moment. The address follows it, so that it can be reloaded and shared. */
function useMoment(key: string, asked: Moment) {
  const [moment, setMoment] = useState(asked);
  const { atMs, tripMs } = moment;
  useEffect(() => {
    const timer = setTimeout(() => {
      const query = `at=${atMs}${tripMs === null ? '' : `&trip=${tripMs}`}`;
      rewrite(link('fleet', key, query));
    }, ADDRESS_DELAY_MS);
    return () => clearTimeout(timer);
  }, [key, atMs, tripMs]);
  return [moment, setMoment] as const;
}

/** Shows the way in place of the present vehicles, and keeps `fix` in view. `view` names the way. */
function useWay(
  points: Fix[] | undefined,
  trips: Trip[] | undefined,
  fix: Fix | null | undefined,
  view: string,
) {
  const { map } = useShared();
  const { format } = useWords();
  const [lon, lat] = [fix?.lon, fix?.lat];
  const fitted = useRef('');
  useEffect(() => map?.hideVehicles(), [map]);
  useEffect(() => {
    map?.setTrail(trailPoints(points ?? [], null, format.clock, trips));
    return () => map?.setTrail([]);
  }, [map, points, trips, format]);
  useEffect(() => {
    if (!map || !points) return;
    const place = lon === undefined || lat === undefined ? [] : [[lon, lat]];
    if (fitted.current === view) map.keepInView(place[0]);
    else map.fit(boxAround([...points.map((point) => [point.lon, point.lat]), ...place]));
    fitted.current = view;
  }, [map, points, lon, lat, view]);
}

function useMarker(fix: Fix | null | undefined, status: Status, icon: string | undefined) {
  const { map } = useShared();
  useEffect(() => {
    if (!fix) return;
    return map?.showSingle([fix.lon, fix.lat], largeMarker(status, fix.course_deg ?? null, icon));
  }, [map, fix, status, icon]);
}

interface DayAndTimeProps {
  date: string;
  clockTime: string;
  onChange: (date: string, clockTime: string) => void;
}

function DayAndTime({ date, clockTime, onChange }: DayAndTimeProps) {
  const { t, zone } = useWords();
  const today = dateOf(useNow(), zone);
  // The input has no value while one of its parts is empty.
  const [isPartial, setPartial] = useState(false);
  const step = (count: number, label: string) => (
    <button
      type="button"
      className="plain"
      aria-label={label}
      title={label}
      disabled={addDays(date, count) > today}
      onClick={() => onChange(addDays(date, count), clockTime)}
    >
      <Icon name={count < 0 ? 'back' : 'next'} />
    </button>
  );
  return (
    <div className="day">
      {step(-1, t('earlier.dayBefore'))}
      <DateInput
        aria-label={t('earlier.day')}
        value={date}
        onChange={(day) => onChange(day, clockTime)}
      />
      {step(1, t('earlier.dayAfter'))}
      <input
        type="time"
        aria-label={t('earlier.time')}
        value={isPartial ? '' : clockTime}
        onBlur={() => setPartial(false)}
        onChange={({ target }) => {
          setPartial(!target.value);
          if (target.value) onChange(date, target.value);
        }}
      />
    </div>
  );
}

function Links({ vehicleKey, date }: { vehicleKey: string; date: string }) {
  const { t } = useWords();
  const report = new URLSearchParams({ vehicle: vehicleKey, from: date, to: date });
  return (
    <p className="links">
      <a href={link('reports', null, report.toString())}>{t('earlier.report')}</a>
      <a href={link('fleet', vehicleKey)}>{t('earlier.now')}</a>
    </p>
  );
}

interface AnswerProps {
  /** Undefined until the node has answered. */
  fix: Fix | null | undefined;
  atMs: number;
  alerts: Alert[];
  isFailed: boolean;
}

function Answer({ fix, atMs, alerts, isFailed }: AnswerProps) {
  const { session } = useShared();
  const { t, format } = useWords();
  const fences = useValue(session.fences);
  const nearTown = useNearTown(fences);
  const waiting = isFailed ? '' : t('loading');
  // No live region: a replay changes the text ten times a second.
  return (
    <p className="lead answer">
      {fix === undefined ? waiting : placeInWords(fix, atMs, fences, t, format, nearTown)}
      {alerts
        .filter(({ ts }) => ts === atMs)
        .map((alert) => (
          <b key={alert.event_id}>{sentence(alert, t, format)}</b>
        ))}
    </p>
  );
}

// One vehicle: what it does in words, its way, its trips, and why newer positions may be missing.

import { type ReactNode, useCallback, useEffect, useRef, useState } from 'react';

import { call, segment } from '../api/client';
import type { ExplainedFix, Page } from '../api/types';
import { HOUR_MS, useAlertsCompleteSince } from '../alerts/earlier';
import { sentence } from '../alerts/words';
import { useShared } from '../context';
import { boxAround } from '../geo/geo';
import { link } from '../route';
import { useWords } from '../settings';
import { CompleteSince } from '../ui/CompleteSince';
import { Icon } from '../ui/Icon';
import { StatusMark } from '../ui/StatusMark';
import { useNow } from '../ui/clock';
import { ErrorText } from '../ui/messages';
import { useValue } from '../ui/observable';
import { Earlier } from './Earlier';
import { dayOf, lastHours, pathOf, readTrips, usePast } from './past';
import { TRAIL_HOURS, readTrail, trailPoints } from './trail';
import { type Vehicle, isAbout, statusOf } from './vehicle';
import { factsOf, sentences, tripInWords } from './words';

const NEAR_ZOOM = 12;
const ALERTS_SHOWN = 5;

export function VehicleDetails({ name, vehicle }: { name: string; vehicle: Vehicle | undefined }) {
  const { t } = useWords();
  return (
    <div className="details">
      <div className="title">
        <a
          className="plain"
          href={link('fleet')}
          aria-label={t('fleet.back')}
          title={t('fleet.back')}
        >
          <Icon name="back" />
        </a>
        <h1>{vehicle?.device ?? name}</h1>
        {vehicle && <StatusMark status={statusOf(vehicle)} label />}
      </div>
      {vehicle ? <Known vehicle={vehicle} /> : <Unknown name={name} />}
    </div>
  );
}

/** A vehicle without an accepted position. */
function Unknown({ name }: { name: string }) {
  const { t } = useWords();
  // The region comes first, if regions separate equal names.
  const [device = name, region] = name.split('/').reverse();
  const path = region
    ? pathOf({ device, region }, 'explain')
    : `devices/${segment(device)}/explain`;
  return (
    <>
      <p>{t('vehicle.unknown')}</p>
      <Explained path={path} />
    </>
  );
}

function Known({ vehicle }: { vehicle: Vehicle }) {
  const { session, map } = useShared();
  const { t, format } = useWords();
  const now = useNow();
  const fences = useValue(session.fences);
  const [atMs, setAtMs] = useState<number | null>(null);
  const choose = (chosenMs: number | null) => {
    setAtMs(chosenMs);
    if (chosenMs === null) map?.goTo([vehicle.fix.lon, vehicle.fix.lat]);
  };
  const dayMs = atMs === null ? null : dayOf(atMs).sinceMs;
  return (
    <>
      {sentences(vehicle, fences, t, format, now).map((text, at) => (
        <p key={at} className={at ? 'quiet' : 'lead'}>
          {text}
        </p>
      ))}
      <Earlier vehicle={vehicle} atMs={atMs} onChoose={choose} />
      <MapTools vehicle={vehicle} dayMs={dayMs} />
      {dayMs === null && (
        <>
          <Facts vehicle={vehicle} />
          <LastAlerts vehicle={vehicle} />
        </>
      )}
      <Trips key={dayMs} vehicle={vehicle} dayMs={dayMs} />
      <Explained path={pathOf(vehicle, 'explain')} />
      <Raw vehicle={vehicle} />
    </>
  );
}

function LastAlerts({ vehicle }: { vehicle: Vehicle }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const alerts = useValue(session.alerts);
  const own = alerts.filter((alert) => isAbout(alert, vehicle)).slice(0, ALERTS_SHOWN);
  const completeSinceMs = useAlertsCompleteSince(session, useNow() - HOUR_MS);
  return (
    <Section title={t('vehicle.alerts')}>
      {own.length > 0 && (
        <ul className="lines">
          {own.map((alert) => (
            <li key={alert.event_id}>
              <time>{format.time(alert.ts)}</time> {sentence(alert, t, format)}
            </li>
          ))}
        </ul>
      )}
      {!own.length && completeSinceMs === null && <p className="quiet">{t('vehicle.noAlerts')}</p>}
      <CompleteSince ms={completeSinceMs} />
      <a href={link('alerts', null, `vehicle=${encodeURIComponent(vehicle.device)}`)}>
        {t('vehicle.allAlerts')}
      </a>
    </Section>
  );
}

function Section({ title, children }: { title: string; children: ReactNode }) {
  return (
    <section>
      <h2>{title}</h2>
      {children}
    </section>
  );
}

interface OfDay {
  vehicle: Vehicle;
  /** The start of the day that the user has chosen; null for the present. */
  dayMs: number | null;
}

/** Follow, and the trail of the last hours or of the chosen day. */
function MapTools({ vehicle, dayMs }: OfDay) {
  const { session, map } = useShared();
  const { t, format } = useWords();
  const [isFollowed, setFollowed] = useState(false);
  const [hours, setHours] = useState<number>(TRAIL_HOURS[0]);
  const isPresent = dayMs === null;
  const { device, region, fix } = vehicle;
  const start = useRef([fix.lon, fix.lat] as const);
  useEffect(() => map?.goTo([...start.current], NEAR_ZOOM), [map]);
  useEffect(() => {
    session.open({ device, region });
    return () => session.open(null);
  }, [session, device, region]);
  useEffect(() => {
    if (isFollowed && isPresent) map?.goTo([fix.lon, fix.lat]);
  }, [map, isFollowed, isPresent, fix.lon, fix.lat]);
  useEffect(() => {
    // Dragging the map away means that the user wants to look elsewhere.
    const subscription = map?.map.on('dragstart', () => setFollowed(false));
    return () => subscription?.unsubscribe();
  }, [map]);
  const read = useCallback(
    (signal: AbortSignal) =>
      readTrail({ device, region }, dayMs === null ? lastHours(hours) : dayOf(dayMs), signal),
    [device, region, hours, dayMs],
  );
  const { answer, error } = usePast(session, hours || !isPresent ? read : null);
  const track = answer?.data;
  const last = isPresent ? fix : null;
  useEffect(() => {
    map?.setTrail(track ? trailPoints(track, last, last ? format.time : format.clock) : []);
  }, [map, track, last, format]);
  useEffect(() => () => map?.setTrail([]), [map]);
  const showTrail = () => map?.fit(boxAround((track ?? []).map(({ lon, lat }) => [lon, lat])));
  return (
    <>
      <div className="tools">
        {isPresent && (
          <>
            <button
              type="button"
              aria-pressed={isFollowed}
              onClick={() => setFollowed(!isFollowed)}
            >
              <Icon name="follow" size={18} /> {t('vehicle.follow')}
            </button>
            <TrailHours hours={hours} onChoose={setHours} />
          </>
        )}
        {track && track.length > 1 && (
          <button
            type="button"
            className={isPresent ? 'plain' : undefined}
            onClick={showTrail}
            aria-label={t('vehicle.showTrail')}
            title={t('vehicle.showTrail')}
          >
            <Icon name="all" size={18} /> {!isPresent && t('vehicle.showTrail')}
          </button>
        )}
      </div>
      {typeof answer?.completeSinceMs === 'number' && (
        <p className="quiet">
          {t('history.trailSince', { time: format.time(answer.completeSinceMs) })}
        </p>
      )}
      {error && <p className="error">{error}</p>}
    </>
  );
}

function TrailHours({ hours, onChoose }: { hours: number; onChoose: (hours: number) => void }) {
  const { t } = useWords();
  return (
    <label>
      {t('vehicle.trail')}{' '}
      <select value={hours} onChange={(event) => onChoose(Number(event.target.value))}>
        <option value={0}>{t('vehicle.noTrail')}</option>
        {TRAIL_HOURS.map((count) => (
          <option key={count} value={count}>
            {t('range.hours', { count })}
          </option>
        ))}
      </select>
    </label>
  );
}

function Facts({ vehicle }: { vehicle: Vehicle }) {
  const { t, format } = useWords();
  return (
    <dl className="facts">
      {factsOf(vehicle, t, format).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Loads `path` when its section is opened, and not before. */
function useOnDemand<T>(path: string) {
  const [state, setState] = useState<{ data?: T[]; error?: string }>({});
  const load = (isOpen: boolean) => {
    if (!isOpen) return;
    call<Page<T>>(path).then(
      ({ data }) => setState({ data }),
      (error: unknown) =>
        setState({ error: error instanceof Error ? error.message : String(error) }),
    );
  };
  return { ...state, load };
}

/** Loads the trips while their section is open. For a chosen day, it is open at once. */
function Trips({ vehicle: { device, region }, dayMs }: OfDay) {
  const { session } = useShared();
  const { t, format } = useWords();
  const isPresent = dayMs === null;
  const [isOpen, setOpen] = useState(!isPresent);
  const read = useCallback(
    (signal: AbortSignal) =>
      readTrips({ device, region }, dayMs === null ? lastHours(24) : dayOf(dayMs), signal),
    [device, region, dayMs],
  );
  const { answer, error } = usePast(session, isOpen ? read : null);
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t(isPresent ? 'vehicle.trips' : 'earlier.trips')}</summary>
      <ErrorText text={error} />
      {answer?.data.length === 0 && answer.completeSinceMs === null && (
        <p className="quiet">{t(isPresent ? 'vehicle.noTrips' : 'earlier.noTrips')}</p>
      )}
      <ul className="lines">
        {answer?.data.toReversed().map((trip) => (
          <li key={trip.start.ts}>{tripInWords(trip, t, format)}</li>
        ))}
      </ul>
      <CompleteSince ms={answer?.completeSinceMs} />
    </details>
  );
}

function Explained({ path }: { path: string }) {
  const { t, format } = useWords();
  const { data, error, load } = useOnDemand<ExplainedFix>(path);
  return (
    <details onToggle={(event) => load(event.currentTarget.open)}>
      <summary>{t('vehicle.explain')}</summary>
      {error && <p className="error">{error}</p>}
      {data?.length === 0 && <p className="quiet">{t('vehicle.noFixes')}</p>}
      <ul className="lines">
        {data?.toReversed().map((fix, at) => (
          <li key={at}>
            <time>{format.time(fix.heard)}</time> <b>{t(`result.${fix.result}`)}</b> {fix.detail}
          </li>
        ))}
      </ul>
    </details>
  );
}

/** For developers: the data as the API returns them. */
function Raw({ vehicle }: { vehicle: Vehicle }) {
  const { t } = useWords();
  return (
    <details>
      <summary>{t('vehicle.raw')}</summary>
      <pre>{JSON.stringify(vehicle.fix, null, 2)}</pre>
      <pre>{`curl ${location.origin}/api/v1/devices/${segment(vehicle.device)}`}</pre>
    </details>
  );
}

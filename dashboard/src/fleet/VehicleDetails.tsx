// One vehicle: what it does in words, its way, its trips, and why newer positions may be missing.

import { type ReactNode, useEffect, useRef, useState } from 'react';

import { NearAddress } from '../addresses/NearAddress';
import { useNearTown } from '../addresses/useNearTown';
import { call, segment } from '../api/client';
import { useRead } from '../api/queries';
import type { DescribedVehicle, ExplainedFix, Page } from '../api/types';
import { HOUR_MS, useAlertsCompleteSince } from '../alerts/earlier';
import { sentence } from '../alerts/words';
import { useShared } from '../context';
import { CustomerLinks } from '../customer/CustomerLinks';
import { NamePlace } from '../fences/NamePlace';
import { boxAround } from '../geo/geo';
import { DAY_MS, EARLIEST_DATE, addDays, clockTimeOf, dateOf, momentOf } from '../i18n/calendar';
import { link, useRoute } from '../route';
import { useWords } from '../settings';
import { CompleteSince } from '../ui/CompleteSince';
import { Icon } from '../ui/Icon';
import { useNow } from '../ui/clock';
import { ErrorText, NodeWords } from '../ui/messages';
import { useValue } from '../ui/observable';
import { About, DescribeButton } from '../vehicles/About';
import { Commands } from '../vehicles/Commands';
import { VehicleIcon } from '../vehicles/VehicleIcon';
import { OpenAlerts } from './OpenAlerts';
import { type Moment, PastDay } from './PastDay';
import { Trips } from './Trips';
import { useCritical } from './critical';
import { lastHours, pathOf, readTrips, usePast } from './past';
import { pastLink } from './replay';
import { TRAIL_HOURS, readTrail, trailPoints } from './trail';
import { type Vehicle, isAbout, statusOf } from './vehicle';
import { factsOf, resultInWords, sentences } from './words';

const NEAR_ZOOM = 12;
const ALERTS_SHOWN = 5;

interface Props {
  name: string;
  vehicle: Vehicle | undefined;
  description: DescribedVehicle | undefined;
}

export function VehicleDetails({ name, vehicle, description }: Props) {
  const { t } = useWords();
  const asked = momentIn(useRoute().query);
  const back = t(asked ? 'earlier.back' : 'fleet.back');
  const critical = useCritical().get(name) ?? [];
  return (
    <div className="details vehicle">
      <div className="title">
        <a className="plain" href={link('fleet', asked && name)} aria-label={back} title={back}>
          <Icon name="back" />
        </a>
        <VehicleIcon
          icon={description?.icon}
          status={vehicle && !asked ? statusOf(vehicle) : undefined}
          isCritical={critical.length > 0}
        />
        <h1>{description?.name ?? vehicle?.device ?? name}</h1>
      </div>
      <OpenAlerts alerts={critical} />
      {vehicle ? <Known vehicle={vehicle} asked={asked} /> : <Unknown name={name} />}
      {!vehicle && description && (
        <>
          <About description={description} />
          <div className="tools">
            <DescribeButton of={description} description={description} />
          </div>
        </>
      )}
    </div>
  );
}

/** The past moment that an address names; null for the present. */
function momentIn(query: URLSearchParams): Moment | null {
  const time = (name: string) => {
    const ms = Math.round(Number(query.get(name)));
    return Date.parse(EARLIEST_DATE) - DAY_MS <= ms && ms <= Date.now() + DAY_MS ? ms : null;
  };
  const atMs = time('at');
  return atMs === null ? null : { atMs, tripMs: time('trip') };
}

/** A vehicle without an accepted position. */
function Unknown({ name }: { name: string }) {
  const { t } = useWords();
  const path = pathOf({ key: name }, 'explain');
  return (
    <>
      <p>{t('vehicle.unknown')}</p>
      <Explained path={path} />
    </>
  );
}

function Known({ vehicle, asked }: { vehicle: Vehicle; asked: Moment | null }) {
  const { session } = useShared();
  const { device, region } = vehicle;
  useEffect(() => {
    session.open({ device, region });
    return () => session.open(null);
  }, [session, device, region]);
  if (!asked) return <Present vehicle={vehicle} />;
  return <PastDay key={`${asked.atMs} ${asked.tripMs}`} vehicle={vehicle} asked={asked} />;
}

function Present({ vehicle }: { vehicle: Vehicle }) {
  const { session } = useShared();
  const { t, format, zone } = useWords();
  const now = useNow();
  const fences = useValue(session.fences);
  const nearTown = useNearTown(fences);
  return (
    <>
      {sentences(vehicle, fences, t, format, now).map((text, at) => (
        <p key={at} className={at ? 'quiet' : 'lead'}>
          {text}
        </p>
      ))}
      <p className="links">
        {!vehicle.fences.length && <span>{nearTown(vehicle.fix)}</span>}
        {!vehicle.isMoving && <NamePlace place={vehicle.fix} />}
      </p>
      <NearAddress place={vehicle.fix} />
      <About description={vehicle.description} />
      <div className="tools">
        <CustomerLinks vehicle={vehicle} />
        <DescribeButton of={vehicle} description={vehicle.description} />
      </div>
      <MapTools vehicle={vehicle} />
      <Section title={t('earlier.title')}>
        <div className="tools">
          <a className="button" href={pastLink(vehicle.key, now)}>
            {t('period.today')}
          </a>
          <a className="button" href={pastLink(vehicle.key, sameTimeYesterday(now, zone))}>
            {t('period.yesterday')}
          </a>
        </div>
      </Section>
      <Facts vehicle={vehicle} />
      <LastAlerts vehicle={vehicle} />
      <Commands vehicle={vehicle} />
      <LastTrips vehicle={vehicle} />
      <Explained path={pathOf(vehicle, 'explain')} />
      <Raw vehicle={vehicle} />
    </>
  );
}

const sameTimeYesterday = (nowMs: number, zone: string) =>
  momentOf(addDays(dateOf(nowMs, zone), -1), clockTimeOf(nowMs, zone), zone);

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
              <time>{format.time(alert.ts)}</time>{' '}
              {sentence({ ...alert, vehicle: vehicle.description ?? {} }, t, format)}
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

/** Follow, and the trail of the last hours. */
function MapTools({ vehicle }: { vehicle: Vehicle }) {
  const { session, map } = useShared();
  const { t, format } = useWords();
  const [isFollowed, setFollowed] = useState(false);
  const [hours, setHours] = useState<number>(TRAIL_HOURS[0]);
  const { key, fix } = vehicle;
  const start = useRef([fix.lon, fix.lat] as const);
  useEffect(() => map?.goTo([...start.current], NEAR_ZOOM), [map]);
  useEffect(() => {
    if (isFollowed) map?.goTo([fix.lon, fix.lat]);
  }, [map, isFollowed, fix.lon, fix.lat]);
  useEffect(() => {
    // Dragging the map away means that the user wants to look elsewhere.
    const subscription = map?.map.on('dragstart', () => setFollowed(false));
    return () => subscription?.unsubscribe();
  }, [map]);
  const read = (signal: AbortSignal) => readTrail({ key }, lastHours(hours), signal);
  const { answer, error } = usePast(session, hours ? ['trail', key, hours] : null, read);
  const track = answer?.data;
  useEffect(() => {
    map?.setTrail(track ? trailPoints(track, fix, format.time) : []);
  }, [map, track, fix, format]);
  useEffect(() => () => map?.setTrail([]), [map]);
  const showTrail = () => map?.fit(boxAround((track ?? []).map(({ lon, lat }) => [lon, lat])));
  return (
    <>
      <div className="tools">
        <button type="button" aria-pressed={isFollowed} onClick={() => setFollowed(!isFollowed)}>
          <Icon name="follow" size={18} /> {t('vehicle.follow')}
        </button>
        <TrailHours hours={hours} onChoose={setHours} />
        {track && track.length > 1 && (
          <button type="button" onClick={showTrail}>
            <Icon name="all" size={18} /> {t('vehicle.showTrail')}{' '}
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

/** Loads the trips while their section is open. */
function LastTrips({ vehicle: { key } }: { vehicle: Vehicle }) {
  const { session } = useShared();
  const { t } = useWords();
  const [isOpen, setOpen] = useState(false);
  const read = (signal: AbortSignal) => readTrips({ key }, lastHours(24), signal);
  const { answer, error } = usePast(session, isOpen ? ['last trips', key] : null, read);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t('vehicle.trips')}</summary>
      <ErrorText text={error} />
      <Trips vehicleKey={key} trips={answer} none={t('vehicle.noTrips')} />
    </details>
  );
}

function Explained({ path }: { path: string }) {
  const { t, format } = useWords();
  const [isOpen, setOpen] = useState(false);
  const [hasDetails, setDetails] = useState(false);
  const { data: page, error } = useRead({
    queryKey: ['explained', path],
    queryFn: ({ signal }) => call<Page<ExplainedFix>>(path, { signal }),
    enabled: isOpen,
  });
  const data = error ? undefined : page?.data;
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t('vehicle.explain')}</summary>
      {error && <p className="error">{error}</p>}
      {data?.length === 0 && <p className="quiet">{t('vehicle.noFixes')}</p>}
      {Boolean(data?.length) && (
        <label className="check quiet">
          <input type="checkbox" checked={hasDetails} onChange={() => setDetails(!hasDetails)} />
          {t('vehicle.explain.details')}
        </label>
      )}
      <ul className="lines">
        {data?.toReversed().map((fix, at) => (
          <li key={at}>
            <time>{format.time(fix.heard)}</time>{' '}
            {resultInWords(fix, data.slice(0, -at - 1), t, format)}
            {hasDetails && <NodeWords texts={[fix.detail]} />}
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

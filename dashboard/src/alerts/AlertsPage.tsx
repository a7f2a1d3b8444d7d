// Alerts in words. A click shows the place and leads to the vehicle.

import { useEffect, useMemo, useState } from 'react';

import type { Alert } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { pastLink } from '../fleet/replay';
import { keyOf } from '../fleet/vehicle';
import { AlertRules } from '../notifications/AlertRules';
import { go, link, useRoute } from '../route';
import { change, settings, useWords } from '../settings';
import { CompleteSince } from '../ui/CompleteSince';
import { Icon } from '../ui/Icon';
import { SearchField } from '../ui/SearchField';
import { useNow } from '../ui/clock';
import { ErrorText, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { AlertList } from './AlertList';
import { HOUR_MS, useAlertsCompleteSince, useEarlier } from './earlier';
import { EVERYTHING, type Filter, fromQuery, passes, RANGES_H, toQuery } from './filter';
import { askToNotify } from './notify';
import { notifyState, unsubscribe } from './push';
import { seenUntilMs } from './seen';
import { SeverityChoices } from './SeverityChoices';
import { isOpen, severityOf } from './severity';
import { type Kind, TYPES, sentence } from './words';

const NEAR_ZOOM = 13;

export function AlertsPage() {
  const { session, map } = useShared();
  const { item, query } = useRoute();
  const now = useNow();
  const alerts = useValue(session.alerts);
  const acknowledged = useValue(session.acknowledged);
  const filter = useMemo(() => fromQuery(query), [query]);
  // The time before this visit, so that the marks stay while the user reads.
  const [seenMs] = useState(seenUntilMs.get);
  const isLoading = useEarlier(session, filter.hours);
  const since = now - filter.hours * HOUR_MS;
  const completeSinceMs = useAlertsCompleteSince(session, since);
  const critical = useValue(session.critical);
  const criticalIds = new Set(critical.map(({ event_id }) => event_id));
  const shown = alerts.filter(
    (alert) =>
      alert.ts >= since &&
      passes(alert, filter) &&
      !criticalIds.has(alert.event_id) &&
      (!filter.isOpen || isOpen(alert, acknowledged)),
  );
  const isChosen = ({ event_id }: Alert) => event_id === item;
  const chosen = item ? (alerts.find(isChosen) ?? critical.find(isChosen)) : undefined;
  useEffect(() => {
    if (chosen?.position) map?.showPlace([chosen.position.lon, chosen.position.lat], NEAR_ZOOM);
    map?.setChosenFence(chosen?.fence?.id ?? null);
    map?.choose(chosen ? keyOf(chosen, session.fleet.keyForm) : null);
    return () => {
      map?.choose(null);
      map?.showPlace(null);
      map?.setChosenFence(null);
    };
  }, [map, chosen, session]);
  return (
    <>
      <div className="panel-top">
        <Tools filter={filter} />
        <CompleteSince ms={completeSinceMs} />
        <LongerRange filter={filter} seenMs={seenMs} />
      </div>
      {chosen && <Chosen key={chosen.event_id} alert={chosen} />}
      <AlertList
        key={toQuery(filter)}
        alerts={shown}
        pinned={critical.filter((alert) => passes(alert, filter))}
        isLoading={isLoading}
        seenMs={seenMs}
        chosen={item}
        onChoose={(alert) => go(link('alerts', alert.event_id, toQuery(filter)))}
      />
    </>
  );
}

/** The title, the buttons and the filters. A phone shows the filters on demand. */
function Tools({ filter }: { filter: Filter }) {
  const { t } = useWords();
  const [isUnfolded, setUnfolded] = useState(toQuery(filter) !== '');
  return (
    <>
      <div className="title">
        <h1>{t('page.alerts')}</h1>
        <button
          type="button"
          className="chip unfold"
          aria-expanded={isUnfolded}
          onClick={() => setUnfolded(!isUnfolded)}
        >
          {t('alerts.filters')}
        </button>
        <NotifySwitch filter={filter} />
      </div>
      <NotifyHint />
      <div className="alert-tools">
        <AlertRules />
        <SeverityChoices />
      </div>
      <div className="folded-on-phone" data-unfolded={isUnfolded}>
        <Filters filter={filter} />
      </div>
    </>
  );
}

/** Leads to a longer time range if it may have open alerts, or some that the user has not seen. */
function LongerRange({ filter, seenMs }: { filter: Filter; seenMs: number }) {
  const { t, format } = useWords();
  const awayH = (useNow() - seenMs) / HOUR_MS;
  const hours = RANGES_H.find((range) => range >= awayH && !filter.isOpen) ?? Math.max(...RANGES_H);
  if (hours <= filter.hours) return null;
  return (
    <a href={link('alerts', null, toQuery({ ...filter, hours }))}>
      {t(filter.isOpen ? 'alerts.olderOpen' : 'alerts.sinceSeen', { time: format.time(seenMs) })}
    </a>
  );
}

function Chosen({ alert }: { alert: Alert }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const key = keyOf(alert, session.fleet.keyForm);
  return (
    <div className={`chosen ${severityOf(alert)}`}>
      <p className="lead">{sentence(alert, t, format)}</p>
      <p>
        {[
          t(`level.${severityOf(alert)}`),
          format.time(alert.ts),
          alert.vehicle?.plate,
          alert.vehicle?.driver,
        ]
          .filter(Boolean)
          .join(' · ')}
      </p>
      <p className="links">
        <a href={link('fleet', key)}>
          {t('alerts.vehicle', { device: alert.vehicle?.name ?? alert.device })}
        </a>
        <a href={pastLink(key, alert.ts)}>{t('alerts.replay')}</a>
        {alert.fence && (
          <a href={link('fences', alert.fence.id)}>
            {t('alerts.fence', { fence: alert.fence.name || alert.fence.id })}
          </a>
        )}
      </p>
      <Acknowledgement alert={alert} />
    </div>
  );
}

/** Says which user has acknowledged the alert, and lets dispatchers change it. */
function Acknowledgement({ alert }: { alert: Alert }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const may = useMay('dispatcher');
  const done = useValue(session.acknowledged)[alert.event_id];
  const [error, setError] = useState<string>();
  const toggle = () =>
    session.acknowledge(alert, !done).then(
      () => setError(undefined),
      (problem: unknown) => setError(messageOf(problem)),
    );
  return (
    <>
      {done && (
        <p className="quiet" role="status">
          {done.by ? t('alerts.acknowledgedBy', { user: done.by }) : t('alerts.acknowledged')}
          {' · '}
          {format.time(done.at_ms)}
        </p>
      )}
      {may && (
        <button type="button" onClick={() => void toggle()}>
          {done ? t('alerts.reopen') : t('alerts.acknowledge')}
        </button>
      )}
      <ErrorText text={error} />
    </>
  );
}

function Filters({ filter }: { filter: Filter }) {
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences);
  const set = (changes: Partial<Filter>) =>
    go(link('alerts', null, toQuery({ ...filter, ...changes })), { replace: true });
  const kinds = Object.keys(TYPES) as Kind[];
  return (
    <div className="filters">
      <SearchField
        label={t('alerts.device')}
        value={filter.device}
        onChange={(value) => set({ device: value })}
      />
      <select
        aria-label={t('alerts.type')}
        value={filter.types.join(',')}
        onChange={(event) => set({ types: event.target.value.split(',').filter(Boolean) })}
      >
        <option value="">{t('alerts.allTypes')}</option>
        {kinds.map((kind) => (
          <optgroup key={kind} label={t(`kind.${kind}`)}>
            <option value={TYPES[kind].join(',')}>{t(`kind.${kind}.all`)}</option>
            {TYPES[kind].map((type) => (
              <option key={type} value={type}>
                {t(`type.${type}`)}
              </option>
            ))}
          </optgroup>
        ))}
      </select>
      <select
        aria-label={t('alerts.inFence')}
        value={filter.fence}
        onChange={(event) => set({ fence: event.target.value })}
      >
        <option value="">{t('alerts.allFences')}</option>
        {fences.map((fence) => (
          <option key={idOf(fence)} value={idOf(fence)}>
            {nameOf(fence)}
          </option>
        ))}
      </select>
      <select
        aria-label={t('alerts.range')}
        value={filter.hours}
        onChange={(event) => set({ hours: Number(event.target.value) })}
      >
        {RANGES_H.map((count) => (
          <option key={count} value={count}>
            {count < 48 ? t('range.hours', { count }) : t('range.days', { count: count / 24 })}
          </option>
        ))}
      </select>
      <button
        type="button"
        className="chip"
        aria-pressed={filter.isOpen}
        onClick={() => set({ isOpen: !filter.isOpen })}
      >
        {t('alerts.unacknowledged')}
      </button>
    </div>
  );
}

/** Switches notifications of the alerts that `filter` selects. */
function NotifySwitch({ filter }: { filter: Filter }) {
  const { t } = useWords();
  const { notify } = useValue(settings);
  const toggle = async () => {
    if (notify) {
      change({ notify: false });
      await unsubscribe();
      return;
    }
    const obstacle = await askToNotify();
    notifyState.set(obstacle);
    if (obstacle) return;
    change({
      notify: true,
      notifyFor: toQuery({ ...filter, hours: EVERYTHING.hours, isOpen: false }),
    });
  };
  return (
    <button type="button" className="chip" aria-pressed={notify} onClick={() => void toggle()}>
      <Icon name="alerts" size={18} /> {t('alerts.notify')}
    </button>
  );
}

/** Says how notifications come, or why they do not. */
function NotifyHint() {
  const { t } = useWords();
  const { notify, notifyFor, onlyRules } = useValue(settings);
  const state = useValue(notifyState);
  if (!state) return null;
  return (
    <>
      <p className="quiet" role="status">
        {t(`notify.${state}`)} {notify && notifyFor && t('notify.filtered')}
      </p>
      {state === 'closed' && (
        <label className="check">
          <input
            type="checkbox"
            checked={onlyRules}
            onChange={({ target }) => change({ onlyRules: target.checked })}
          />
          {t('notify.onlyRules')}
        </label>
      )}
    </>
  );
}

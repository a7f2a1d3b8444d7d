import { afterEach, beforeEach, expect, it, vi } from 'vitest';

import { KEPT_MAX } from '../alerts/alerts';
import type { Alert, Device } from '../api/types';
import { Session } from './session';
import type { Events, SocketOptions } from './socket';

const openSocket = vi.hoisted(() => vi.fn());
vi.mock('./socket', async (original) => ({ ...(await original<object>()), openSocket }));

const NOW = 1_800_000_000_000;
const HOUR_MS = 3_600_000;
const PLACE = { protocol: 'http:', hostname: '10.0.0.1', host: '10.0.0.1:18083' };

const list = (data: unknown[]) => ({ data, meta: { cursor: null, next: '0' } });
const device = (name: string, ts: number): Device => ({
  device: name,
  region: 'hel',
  state: 'online',
  motion: 'moving',
  since: 0,
  heard: NOW,
  fences: [],
  odometer_m: 0,
  position: { ts, lat: 60, lon: 25 },
});

/** The answers of the node by path, and the requests that it got. */
let answers: Record<string, () => unknown>;
let asked: string[];

beforeEach(() => {
  vi.useFakeTimers({ now: NOW, toFake: ['setTimeout', 'clearTimeout', 'Date'] });
  openSocket.mockReset();
  asked = [];
  answers = {
    session: () => ({ user: null, role: 'admin', regions: null }),
    config: () => ({ geo: { device_scope: 'cluster' }, dashboard: { ws: null } }),
    shards: () => list([]),
    fences: () => ({ features: [] }),
    devices: () => list([]),
    positions: () => list([]),
    alerts: () => list([]),
    'alerts/critical': () => list([]),
    'alerts/acknowledged': () => list([]),
  };
  vi.stubGlobal('fetch', async (url: string) => {
    const path = url.replace('/api/v1/', '');
    asked.push(path);
    const answer = answers[path.split('?')[0]!]!();
    return { ok: true, status: 200, headers: new Headers(), json: async () => answer };
  });
});

afterEach(() => {
  vi.useRealTimers();
  vi.unstubAllGlobals();
});

/** Runs a session for some time. */
async function run(session: Session, ms: number): Promise<void> {
  session.start(PLACE, () => null);
  await vi.advanceTimersByTimeAsync(ms);
  session.end();
}

it('a device with a fast clock does not hide the movements of the others', async () => {
  const fast = device('fast', NOW + 100_000);
  answers['devices'] = () => list([device('van', NOW - 5000), fast]);
  answers['positions'] = () => list([{ device: 'fast', region: 'hel', ...fast.position }]);
  await run(new Session(), 5000);
  const polls = asked.filter((path) => path.startsWith('positions?'));
  const since = polls.map((path) => Number(new URLSearchParams(path.split('?')[1]).get('since')));
  expect(since.length).toBeGreaterThan(1);
  expect(Math.max(...since)).toBeLessThan(NOW);
});

it('a change while the node answers is asked for at once', async () => {
  const session = new Session();
  let count = 0;
  answers['devices'] = () => {
    count += 1;
    if (count === 1) session.refreshAll();
    return list([]);
  };
  await run(session, 100);
  expect(count).toBe(2);
});

it('earlier alerts come newest first, and say nothing about the present state', async () => {
  const place = { device: 'van', region: 'hel' };
  const offline = { event_id: 'hel-1', type: 'deviceOffline', ts: NOW - 2 * HOUR_MS, ...place };
  answers['alerts'] = () => list([offline]);
  const session = new Session();
  session.fleet.replace([device('van', NOW)]);
  await session.readEarlier(NOW - 6 * HOUR_MS, new AbortController().signal);
  expect(session.alerts.get()).toEqual([offline]);
  expect(session.fleet.get('van')?.isOnline).toBe(true);
  expect(asked[0]).toContain('order=newest');
});

it('a socket that could not be opened is tried again, unless the user was refused', async () => {
  answers['config'] = () => ({ geo: { device_scope: 'cluster' }, dashboard: { ws: ':8083' } });
  const socket = { hasCorrections: () => true, follow: () => undefined, close: () => undefined };
  openSocket.mockRejectedValueOnce(new Error('connack timeout')).mockResolvedValue(socket);
  await run(new Session(), 100_000);
  expect(openSocket).toHaveBeenCalledTimes(2);
  const refusal = Object.assign(new Error('Connection refused'), { code: 135 });
  openSocket.mockReset().mockRejectedValue(refusal);
  await run(new Session(), 100_000);
  expect(openSocket).toHaveBeenCalledOnce();
});

const VAN = { device: 'van', region: 'hel' };
const entered = (event_id: string, ts: number): Alert => ({
  event_id,
  type: 'geofenceEnter',
  ts,
  fence: { id: 'depot' },
  ...VAN,
});

/** Starts a session with a socket, and returns a function that delivers events. */
async function live(session: Session) {
  answers['config'] = () => ({ geo: { device_scope: 'cluster' }, dashboard: { ws: ':8083' } });
  answers['devices'] = () => list([device('van', NOW)]);
  openSocket.mockResolvedValue({ hasCorrections: () => true, follow: vi.fn(), close: vi.fn() });
  session.start(PLACE, () => null);
  await vi.advanceTimersByTimeAsync(100);
  const { onEvents, onState } = openSocket.mock.calls[0]![0] as SocketOptions;
  onState(true);
  await vi.advanceTimersByTimeAsync(100);
  return (events: Partial<Events>) =>
    onEvents({ positions: [], alerts: [], corrections: [], ...events });
}

it('corrections are no news, and the first version of an alert does not come back', async () => {
  const [session, onAlerts] = [new Session(), vi.fn()];
  session.whenAlerted(onAlerts);
  const deliver = await live(session);
  const first = [entered('hel-1', NOW), entered('hel-2', NOW)];
  deliver({ alerts: first });
  const right = entered('hel-1', NOW - 5000);
  const missed = { ...entered('hel-9', NOW - 9000), type: 'geofenceExit' };
  deliver({
    corrections: [
      { ...VAN, corrects: 'hel-1', alert: right },
      { ...VAN, corrects: 'hel-2', alert: null },
      { ...VAN, corrects: null, alert: missed },
    ],
  });
  expect(session.fleet.get('van')?.fences).toEqual(['depot']);
  answers['alerts'] = () => list(first);
  await vi.advanceTimersByTimeAsync(100_000);
  session.end();
  expect(session.alerts.get()).toEqual([right, missed]);
  expect(onAlerts).toHaveBeenCalledOnce();
});

it('without a socket, corrections are found in the history', async () => {
  const [session, onAlerts] = [new Session(), vi.fn()];
  session.whenAlerted(onAlerts);
  let history = [entered('hel-1', NOW), entered('hel-2', NOW)];
  // The event log behind the cursor goes back less far than the history.
  answers['alerts'] = () =>
    asked.at(-1)!.includes('cursor=')
      ? { data: [], meta: { cursor: null, next: '0', log_since: NOW } }
      : list(history);
  session.start(PLACE, () => null);
  await vi.advanceTimersByTimeAsync(5000);
  history = [entered('hel-1', NOW - 5000), entered('hel-9', NOW - 9000)];
  await vi.advanceTimersByTimeAsync(70_000);
  session.end();
  expect(session.alerts.get()).toEqual(history);
  expect(onAlerts).not.toHaveBeenCalled();
  expect(session.alertsLogSinceMs.get()).toBeNull();
});

it('without a socket, a missed alert is no news either', async () => {
  const [session, onAlerts] = [new Session(), vi.fn()];
  session.whenAlerted(onAlerts);
  const missed = { ...entered('hel-9', NOW - 9000), late: true };
  answers['devices'] = () => list([device('van', NOW)]);
  answers['alerts'] = () => list(asked.at(-1)!.includes('cursor=') ? [missed] : []);
  await run(session, 5000);
  expect(session.alerts.get()).toEqual([missed]);
  expect(onAlerts).not.toHaveBeenCalled();
  expect(session.fleet.get('van')?.fences).toEqual([]);
});

it('a burst of late positions of the open vehicle changes its past now, and when judged', async () => {
  const session = new Session();
  const deliver = await live(session);
  session.open(VAN);
  const late = { ...VAN, ts: NOW - 5000, lat: 61, lon: 25, late: true };
  deliver({ positions: [{ ...late, device: 'bus' }] });
  await vi.advanceTimersByTimeAsync(5000);
  expect(session.pastRevision.get()).toBe(0);
  for (const ts of [NOW - 5000, NOW - 4000]) deliver({ positions: [{ ...late, ts }] });
  await vi.advanceTimersByTimeAsync(5000);
  expect(session.pastRevision.get()).toBe(1);
  await vi.advanceTimersByTimeAsync(20_000);
  session.end();
  expect(session.pastRevision.get()).toBe(2);
  expect(session.fleet.get('van')?.fix.lat).toBe(60);
});

/** Reads everything again, and ends the session. */
async function refresh(session: Session): Promise<void> {
  session.refreshAll();
  await vi.advanceTimersByTimeAsync(100);
  session.end();
}

const tooMany = () =>
  Array.from({ length: KEPT_MAX + 1 }, (_, at) => entered(`hel-${at}`, NOW - at));

it('an alert outlasts a list of devices that was under way', async () => {
  const session = new Session();
  const deliver = await live(session);
  answers['devices'] = () => {
    deliver({ alerts: [{ event_id: 'hel-1', type: 'deviceOffline', ts: NOW, ...VAN }] });
    return list([device('van', NOW)]);
  };
  await refresh(session);
  expect(session.fleet.get('van')?.isOnline).toBe(false);
});

it('a missed alert does not undo a later one', async () => {
  const session = new Session();
  const deliver = await live(session);
  const stopped: Alert = { event_id: 'hel-1', type: 'deviceStopped', ts: NOW - 60_000, ...VAN };
  const moving: Alert = { event_id: 'hel-2', type: 'deviceMoving', ts: NOW, ...VAN };
  deliver({ alerts: [moving] });
  answers['alerts'] = () => list([stopped, moving]);
  await refresh(session);
  expect(session.alerts.get()).toEqual([moving, stopped]);
  expect(session.fleet.get('van')?.isMoving).toBe(true);
});

it('an alert that the page has forgotten does not notify again', async () => {
  const [session, onAlerts, alerts] = [new Session(), vi.fn(), tooMany()];
  session.whenAlerted(onAlerts);
  const deliver = await live(session);
  deliver({ alerts });
  answers['alerts'] = () => list(alerts);
  await refresh(session);
  expect(onAlerts.mock.calls.length).toBe(1);
});

it('a list is known to be cut, also if visits of places fill it', async () => {
  const session = new Session();
  const deliver = await live(session);
  session.fences.set([{ type: 'Feature', id: 'depot', properties: { place_only: true } } as never]);
  deliver({ alerts: tooMany() });
  session.end();
  expect(session.alerts.get()).toHaveLength(0);
  expect(session.alertsKeptSinceMs.get()).toBe(NOW - KEPT_MAX + 1);
});

it('the alerts of a missing shard are not taken as withdrawn', async () => {
  const session = new Session();
  const deliver = await live(session);
  deliver({ alerts: [entered('hel-1', NOW)] });
  answers['alerts'] = () => ({
    data: [],
    meta: { cursor: null, next: '0', missing_shards: ['hel'] },
  });
  (openSocket.mock.calls[0]![0] as SocketOptions).onState(true);
  await refresh(session);
  expect(session.alerts.get()).toHaveLength(1);
});

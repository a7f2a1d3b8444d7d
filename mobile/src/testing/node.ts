// A node as the app sees it: answers of the HTTP API, and events by MQTT.

import type { Acknowledged, Alert, Config, Device, Fence } from '@dashboard/api/types';

import { broker } from './mqtt';

export const MINUTE_MS = 60_000;
const PASSWORD = 'correct horse';

export const depot: Fence = {
  type: 'Feature',
  id: 'depot-3',
  properties: { name: 'Depot 3', radius_m: 300 },
  geometry: { type: 'Point', coordinates: [24.94, 60.17] },
};

const truck = (): Device => ({
  device: 'Truck 7',
  region: 'hel',
  state: 'online',
  motion: 'moving',
  since: Date.now() - 30 * MINUTE_MS,
  heard: Date.now() - 2000,
  fences: ['depot-3'],
  odometer_m: 123_456,
  position: { ts: Date.now() - 2000, lat: 60.17, lon: 24.94, speed_mps: 12, course_deg: 45 },
});

const van = (): Device => ({ ...truck(), device: 'Van 2', motion: 'parked', fences: [] });

const config: Config = {
  node: { id: 1 },
  geo: { device_scope: 'cluster' },
  sharding: { roots: ['gps', 'geo', 'cmd'] },
  warnings: [],
  dashboard: {
    ws: ':8083',
    wss: ':8084',
    nodes: ['https://node-1.example.com', 'https://node-2.example.com'],
    tiles: null,
    tiles_credit: null,
  },
};

const trips = () => {
  const place = { lat: 60.1, lon: 24.9 };
  const [start, end] = [90, 60].map((ago) => ({ ...place, ts: Date.now() - ago * MINUTE_MS }));
  return [{ start, end, distance_m: 12_300, stop_s: 1800 }];
};

/** The cluster. Tests stop its nodes, and add alerts. */
export const cluster = {
  down: new Set<string>(),
  users: { ann: PASSWORD } as Record<string, string> | null,
  alerts: [] as Alert[],
  acknowledged: [] as (Acknowledged & { event_id: string })[],
  calls: [] as string[],
};

export function alert(type: string, more: Partial<Alert> = {}): Alert {
  const place = { device: 'Truck 7', region: 'hel', ts: Date.now() - MINUTE_MS };
  return { event_id: `hel-${type}`, type, ...place, ...more };
}

/** Delivers an alert as the broker does. */
export function raise(raised: Alert): void {
  cluster.alerts.push(raised);
  broker.deliver(`geo/hel/${raised.device}/alert/${raised.type}`, raised);
}

/** Kills a node: its connections end, and it answers no more. */
export function kill(origin: string): void {
  cluster.down.add(origin);
  broker.client.emit('close');
}

const list = (data: unknown[]) => ({ data, meta: { cursor: null, next: 'end' } });

const answers: Record<string, () => unknown> = {
  session: () => ({ user: cluster.users && 'ann', role: 'dispatcher', regions: null }),
  config: () => config,
  shards: () => list([{ shard: 'hel', fences_revision: 1 }]),
  fences: () => ({ type: 'FeatureCollection', features: [depot] }),
  devices: () => list([truck(), van()]),
  alerts: () => list(cluster.alerts),
  'alerts/acknowledged': () => list(cluster.acknowledged),
  'devices/Truck%207/track': () => list([{ ...truck().position, device: 'Truck 7' }]),
  'devices/Truck%207/trips': () => list(trips()),
};

const refusal = (status: number, detail: string) =>
  Response.json({ title: 'refused', status, detail }, { status });

/** Answers a request, in place of `fetch`. */
export async function answer(address: string, init: RequestInit = {}): Promise<Response> {
  const url = new URL(address);
  cluster.calls.push(`${init.method ?? 'GET'} ${url.origin}${url.pathname}`);
  if (cluster.down.has(url.origin)) throw new TypeError('Network request failed');
  if (!url.pathname.startsWith('/api/v1/')) return new Response(null, { status: 200 });
  const path = url.pathname.slice('/api/v1/'.length);
  if (cluster.users && path === 'session' && init.method === 'POST') {
    const given = JSON.parse(String(init.body)) as { username: string; password: string };
    if (cluster.users[given.username] !== given.password)
      return refusal(401, 'wrong user name or password');
    return Response.json({
      token: 'meridian-session.1',
      user: 'ann',
      role: 'dispatcher',
      regions: null,
    });
  }
  const { Authorization } = (init.headers ?? {}) as Record<string, string>;
  if (cluster.users && Authorization !== 'Bearer meridian-session.1')
    return refusal(401, 'sign in first');
  const acknowledged = /^alerts\/(.+)\/acknowledged$/.exec(path)?.[1];
  if (acknowledged && init.method === 'PUT') {
    const done = { by: 'ann', at_ms: Date.now() };
    cluster.acknowledged.push({ event_id: decodeURIComponent(acknowledged), ...done });
    return Response.json(done);
  }
  if (init.method === 'DELETE') return new Response(null, { status: 204 });
  const found = answers[path];
  return found ? Response.json(found()) : refusal(404, 'not found');
}

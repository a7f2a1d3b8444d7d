import { EventEmitter } from 'node:events';

import { afterEach, expect, it, vi } from 'vitest';

import { openSocket, socketAddresses } from './socket';

afterEach(() => vi.unstubAllGlobals());

const config = {
  ws: ':8083',
  wss: 'mqtt.example.com:8084',
  nodes: [],
  tiles: null,
  tiles_credit: null,
  tiles_credit_url: null,
};
const plain = { protocol: 'http:', hostname: '10.0.0.1', host: '10.0.0.1:18083' };
const secure = { protocol: 'https:', hostname: 'fleet.example.com', host: 'fleet.example.com' };

it('the node names its listener by port, or by its address for clients', () => {
  expect(socketAddresses(config, plain)).toEqual(['ws://10.0.0.1:8083/mqtt']);
  expect(socketAddresses({ ...config, ws: 'mqtt.lan:1' }, plain)).toEqual(['ws://mqtt.lan:1/mqtt']);
  expect(socketAddresses({ ...config, ws: null }, plain)).toEqual([]);
});

it('a page over TLS tries its own server first, and never leaves TLS', () => {
  expect(socketAddresses(config, secure)).toEqual([
    'wss://fleet.example.com/mqtt',
    'wss://mqtt.example.com:8084/mqtt',
  ]);
  expect(socketAddresses({ ...config, wss: null }, secure)).toEqual([
    'wss://fleet.example.com/mqtt',
  ]);
});

/** A client of MQTT without a network. */
class Client extends EventEmitter {
  connected = true;
  options: object = {};
  subscribeAsync = async (filters: string[]) => filters;
  unsubscribeAsync = async () => [];
  end = vi.fn();
}

it('a refusal by a broker that has just started does not end the attempts', async () => {
  const client = new Client();
  const connect = (_: string, options: object) => {
    client.options = options;
    setTimeout(() => client.emit('connect'));
    return client;
  };
  vi.doMock('mqtt', () => ({ default: { connect } }));
  const refusal = (code: number) => Object.assign(new Error('Connection refused'), { code });
  await openSocket({
    url: 'ws://10.0.0.1:8083/mqtt',
    credentials: null,
    regions: null,
    wanted: () => ({ view: null, vehicle: null }),
    onEvents: () => undefined,
    onState: () => undefined,
  });
  expect(client.options).toMatchObject({ reconnectOnConnackError: true });
  // Server unavailable, twice. An error that nothing handles would end the attempts.
  for (const code of [136, 136]) client.emit('error', refusal(code));
  expect(client.end).not.toHaveBeenCalled();
  client.emit('error', refusal(134));
  expect(client.end).toHaveBeenCalledOnce();
});

/** Opens a socket with this client. */
async function open(client: Client) {
  const connect = () => {
    setTimeout(() => client.emit('connect'));
    return client;
  };
  vi.doMock('mqtt', () => ({ default: { connect } }));
  const [onEvents, onState] = [vi.fn(), vi.fn()];
  const wanted = () => ({ view: null, vehicle: null });
  const options = { url: 'ws://10.0.0.1:8083/mqtt', credentials: null, regions: null };
  return { socket: await openSocket({ ...options, wanted, onEvents, onState }), onEvents, onState };
}

it('corrections and figures are neither positions nor alerts', async () => {
  const frames: (() => void)[] = [];
  vi.stubGlobal('requestAnimationFrame', (run: () => void) => frames.push(run));
  vi.stubGlobal('cancelAnimationFrame', vi.fn());
  const client = new Client();
  const { onEvents } = await open(client);
  for (const topic of ['van/figures', '$fence/alert/figures', 'van/correction/geofenceEnter/quay'])
    client.emit('message', `geo/hel/${topic}`, Buffer.from('{"ts":1}'), { retain: false });
  client.emit('message', 'geo/hel/van/position', Buffer.from('{"ts":2}'), { retain: false });
  frames[0]!();
  expect(onEvents.mock.calls).toEqual([
    [{ positions: [{ ts: 2, isStored: false }], alerts: [], corrections: [{ ts: 1 }] }],
  ]);
});

it('a user without the right to corrections still gets the other events', async () => {
  const client = new Client();
  client.subscribeAsync = async (filters) => {
    if (String(filters).includes('/correction/')) throw new Error('Not authorized');
    return filters;
  };
  const { socket, onState } = await open(client);
  expect(onState.mock.calls).toEqual([[true]]);
  expect(socket.hasCorrections()).toBe(false);
});

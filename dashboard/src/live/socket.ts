// Live events by MQTT over WebSocket, from the same node that served the page.
//
// topics under geo/ ─► **socket** ─► fleet and alerts

import type { MqttClient } from 'mqtt';

import type { Alert, Correction, DashboardConfig, EnrichedPosition } from '../api/types';
import { Batch } from './batch';
import { PositionSubscriptions, type Wanted } from './subscriptions';

const CONNECT_MAX_MS = 5000;
/** Reason codes of MQTT 5.0 for a wrong password, and for a user without the right to connect. */
const USER_REFUSED = [134, 135];

export interface Events {
  positions: EnrichedPosition[];
  alerts: Alert[];
  corrections: Correction[];
}

export interface Credentials {
  username: string;
  password: string;
}

/** The parts of the address of the page, or of the node. */
export type Place = Pick<URL, 'protocol' | 'hostname' | 'host'>;

/**
 * Addresses to try, the best first. A page that came over TLS may only use TLS: then a reverse
 * proxy may serve `/mqtt` beside the page.
 */
export function socketAddresses(
  config: DashboardConfig,
  { protocol, hostname, host }: Place,
): string[] {
  const isSecure = protocol === 'https:';
  const listener = isSecure ? config.wss : config.ws;
  const at = listener?.startsWith(':') ? `${hostname}${listener}` : listener;
  const own = at ? [`${isSecure ? 'wss' : 'ws'}://${at}/mqtt`] : [];
  return isSecure ? [`wss://${host}/mqtt`, ...own] : own;
}

/** Whether the broker has refused the user, so that another attempt would end in the same way. */
export const isUserRefused = (error: unknown): boolean =>
  error instanceof Error && 'code' in error && USER_REFUSED.includes(Number(error.code));

export interface SocketOptions {
  url: string;
  credentials: Credentials | null;
  /** The regions that the user sees; null for all. */
  regions: string[] | null;
  /** The positions to subscribe to after each connect. */
  wanted: () => Wanted;
  onEvents: (events: Events) => void;
  /** Whether events come. They may come again after a pause. */
  onState: (isLive: boolean) => void;
}

export interface Socket {
  /** False if the broker has refused the subscription to corrections. */
  hasCorrections: () => boolean;
  /** Changes which positions come. */
  follow: (wanted: Wanted) => void;
  close: () => void;
}

/** Connects and subscribes. Fails if the first attempt does. */
export async function openSocket(options: SocketOptions): Promise<Socket> {
  const { url, credentials, regions, wanted, onEvents, onState } = options;
  const { default: mqtt } = await import('mqtt');
  const client: MqttClient = mqtt.connect(url, {
    protocolVersion: 5,
    clean: true,
    // The page subscribes by itself: the map may have moved in the meantime.
    resubscribe: false,
    connectTimeout: CONNECT_MAX_MS,
    reconnectPeriod: 2000,
    // A node refuses clients for a while after its start, until its shards have leaders.
    reconnectOnConnackError: true,
    clientId: `dashboard-${Math.random().toString(36).slice(2)}`,
    // The default starts a worker from a text, which the page's security policy forbids.
    timerVariant: 'native',
    ...(credentials ?? {}),
  });
  collect(client, onEvents);
  const levels = regions ?? ['+'];
  let positions: PositionSubscriptions | null = null;
  let hasCorrections = false;
  client.on('close', () => {
    // They have ended with the connection.
    positions = null;
    onState(false);
  });
  const subscribe = async () => {
    const alerts = levels.map((region) => `geo/${region}/+/alert/#`);
    // 2: without retained messages, because the page reads the past from the HTTP API.
    await client.subscribeAsync(alerts, { qos: 0, rh: 2 });
    const corrections = levels.map((region) => `geo/${region}/+/correction/#`);
    // The rights of an MQTT user may name only positions and alerts. Those must still come.
    hasCorrections = await client.subscribeAsync(corrections, { qos: 0, rh: 2 }).then(
      () => true,
      (error: unknown) => {
        if (!client.connected) throw error;
        return false;
      },
    );
    const begun = new PositionSubscriptions(client, levels);
    await begun.follow(wanted());
    positions = begun;
    onState(true);
  };
  // A lost connection comes back by itself. After a refusal, the page asks the HTTP API instead.
  const onFailure = () => {
    if (client.connected) client.end(true);
  };
  try {
    await new Promise<void>((done, fail) => {
      client.once('connect', () => done());
      client.once('error', fail);
      client.once('close', () => fail(new Error('the connection was closed')));
    });
    await subscribe();
  } catch (error) {
    client.end(true);
    throw error;
  }
  client.on('connect', () => void subscribe().catch(onFailure));
  client.on('error', (error) => {
    if (isUserRefused(error)) client.end(true);
  });
  return {
    hasCorrections: () => hasCorrections,
    follow: (next) => void positions?.follow(next).catch(onFailure),
    close: () => {
      client.removeAllListeners('close');
      client.end(true);
    },
  };
}

function collect(client: MqttClient, onEvents: SocketOptions['onEvents']): void {
  const batch = new Batch<Partial<Events>>((parts) =>
    onEvents({
      positions: parts.flatMap(({ positions = [] }) => positions),
      alerts: parts.flatMap(({ alerts = [] }) => alerts),
      corrections: parts.flatMap(({ corrections = [] }) => corrections),
    }),
  );
  client.on('message', (topic, payload, { retain }) => {
    // An empty message deletes a retained position: the device was forgotten.
    if (!payload.length) return;
    const event: unknown = JSON.parse(payload.toString());
    const [, , device, level] = topic.split('/');
    // In the topics of fences, that level is the id.
    const kind = device === '$fence' ? null : level;
    if (kind === 'alert') batch.add({ alerts: [event as Alert] });
    else if (kind === 'correction') batch.add({ corrections: [event as Correction] });
    // A forgotten device leaves an area without a position.
    else if (kind === 'position' && (event as Partial<EnrichedPosition>).ts !== undefined)
      batch.add({ positions: [{ ...(event as EnrichedPosition), isStored: retain }] });
  });
}

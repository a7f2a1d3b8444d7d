// The connection of the test client. It is an ordinary MQTT client, so the access rules apply.

import type { MqttClient } from 'mqtt';

import { messageOf } from '../ui/messages';
import { Observable } from '../ui/observable';
import { type ShownPayload, showPayload } from './payload';

export const MESSAGES_MAX = 100;
const SHOWN_BYTES_MAX = 1024;
const CONNECT_MAX_MS = 5000;
/** A subscription may bring thousands of messages a second, so they are shown at intervals. */
const SHOW_MS = 250;

export type QoS = 0 | 1 | 2;

export interface Login {
  /** Empty: the broker assigns one. */
  clientId: string;
  username?: string;
  password?: string;
}

export interface Received {
  number: number;
  at: number;
  topic: string;
  qos: QoS;
  retain: boolean;
  payload: ShownPayload;
}

export type ConnectionState =
  | { is: 'closed' | 'connecting' }
  | { is: 'open'; id: string; filters: string[] }
  | { is: 'failed' | 'lost'; cause: string };

export class TestConnection {
  readonly state = new Observable<ConnectionState>({ is: 'closed' });
  /** Newest first. */
  readonly messages = new Observable<Received[]>([]);
  private client: MqttClient | null = null;
  private unshown: Received[] = [];
  private count = 0;

  /** Tries the addresses in their order, until a broker answers. */
  async open([url, ...others]: string[], login: Login): Promise<void> {
    const attempt = { is: 'connecting' } as const;
    this.state.set(attempt);
    try {
      const { default: mqtt } = await import('mqtt');
      if (this.state.get() !== attempt) return;
      this.client = mqtt.connect(url!, {
        ...login,
        protocolVersion: 5,
        connectTimeout: CONNECT_MAX_MS,
        // With the id of a device, it would take that session away again and again.
        reconnectPeriod: 0,
        resubscribe: false,
        // The default starts a worker from a text, which the page's security policy forbids.
        timerVariant: 'native',
      });
      const tryNext = others.length ? () => void this.open(others, login) : null;
      this.watch(this.client, mqtt.ReasonCodes, tryNext);
    } catch (error) {
      this.state.set({ is: 'failed', cause: messageOf(error) });
    }
  }

  private watch(client: MqttClient, reasons: Record<number, string>, tryNext: (() => void) | null) {
    let [cause, hasAnswered] = ['', false];
    client.once('packetreceive', () => (hasAnswered = true));
    client.on('error', (error) => (cause ||= error.message));
    client.on('disconnect', ({ reasonCode = 0 }) => (cause = reasons[reasonCode] ?? ''));
    client.on('connect', ({ properties }) => {
      const id = properties?.assignedClientIdentifier ?? client.options.clientId!;
      this.state.set({ is: 'open', id, filters: [] });
    });
    client.on('message', (topic, bytes, { qos, retain }) => {
      const payload = showPayload(bytes, SHOWN_BYTES_MAX);
      this.add({ number: ++this.count, at: Date.now(), topic, qos, retain, payload });
    });
    client.on('close', () => {
      if (this.client !== client) return;
      const is = this.state.get().is === 'open' ? 'lost' : 'failed';
      this.close();
      if (tryNext && !hasAnswered) tryNext();
      else this.state.set({ is, cause });
    });
  }

  private add(message: Received): void {
    if (this.unshown.unshift(message) > MESSAGES_MAX) this.unshown.pop();
    if (this.unshown.length > 1) return;
    setTimeout(() => {
      this.messages.set([...this.unshown.splice(0), ...this.messages.get()].slice(0, MESSAGES_MAX));
    }, SHOW_MS);
  }

  close(): void {
    const { client } = this;
    this.client = null;
    client?.end(!client.connected);
    this.state.set({ is: 'closed' });
  }

  async publish(topic: string, payload: string, qos: QoS, retain: boolean): Promise<void> {
    await this.client!.publishAsync(topic, payload, { qos, retain });
  }

  async subscribe(filter: string, qos: QoS): Promise<void> {
    await this.client!.subscribeAsync(filter, { qos });
    this.changeFilters((filters) => [...new Set([...filters, filter])]);
  }

  async unsubscribe(filter: string): Promise<void> {
    await this.client!.unsubscribeAsync(filter);
    this.changeFilters((filters) => filters.filter((other) => other !== filter));
  }

  private changeFilters(change: (filters: string[]) => string[]): void {
    const state = this.state.get();
    if (state.is === 'open') this.state.set({ ...state, filters: change(state.filters) });
  }
}

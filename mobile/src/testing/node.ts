// The real node that tests-interop/test_phone_app.py has started, as its admin and a device use it.

import { connectAsync } from 'mqtt';

if (!process.env['MERIDIAN_NODE'])
  throw new Error('these tests need a node: run tests-interop/run -k phone_app');

/** `alias` is a second address of the node. The server at `silent` takes no connections. */
export const node = JSON.parse(process.env['MERIDIAN_NODE']) as Record<
  'http' | 'alias' | 'silent' | 'mqtt',
  string
>;
export const PASSWORD = 'secret-1';

declare const fetchOfNode: typeof fetch;

/** The origins that the phone cannot reach. */
export const unreachable = new Set<string>();

export const fetchOfPhone = ((url: string, init?: RequestInit) =>
  unreachable.has(new URL(url).origin)
    ? Promise.reject(new TypeError('Network request failed'))
    : fetchOfNode(url, init)) as typeof fetch;

export async function asAdmin<T>(method: string, path: string, body?: object): Promise<T> {
  const headers = { Authorization: `Basic ${btoa(`root:${PASSWORD}`)}` };
  const answer = await fetchOfNode(`${node.http}/api/v1/${path}`, {
    method,
    headers,
    body: JSON.stringify(body),
  });
  const text = await answer.text();
  if (!answer.ok) throw new Error(`${method} ${path}: ${text}`);
  return JSON.parse(text || 'null') as T;
}

export function report(device: string, fix: object) {
  const payload = JSON.stringify({ ts: Date.now(), lat: 60.3, lon: 25, ...fix });
  return asAdmin('POST', 'publish', { topic: `gps/hel/${device}/position`, qos: 1, payload });
}

export const connectDevice = (clientId: string) =>
  connectAsync(node.mqtt, { clientId, clean: false, username: 'root', password: PASSWORD });

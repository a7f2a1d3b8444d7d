// The phone keeps the server and the session in its keychain, for the next start.
//
// sign-in form ─► **account** ─► token and node of the shared client

import * as SecureStore from 'expo-secure-store';

import { setNode } from '@dashboard/api/client';
import { token } from '@dashboard/api/token';
import type { Credentials } from '@dashboard/live/socket';
import { Observable } from '@dashboard/ui/observable';

const KEY = 'meridian.account';

export interface Account {
  /** The origin of the node in use. */
  server: string;
  /** Also true without a token, on a server that asks for no user. */
  isSignedIn: boolean;
  /** The addresses of the other nodes, for the time when this one is down. */
  nodes: string[];
  token: string | null;
  /** Live events come by MQTT, which has the same users. */
  mqtt: Credentials | null;
}

/** Null until a server is chosen. */
export const account = new Observable<Account | null>(null);

function apply(next: Account | null): void {
  setNode(next?.server ?? '');
  token.set(next?.token ?? null);
  account.set(next);
}

export function keep(next: Account): void {
  SecureStore.setItem(KEY, JSON.stringify(next));
  apply(next);
}

/** Forgets the session and the password. The server stays, for the next sign-in. */
export function forget(): void {
  const { server } = account.get()!;
  keep({ server, isSignedIn: false, nodes: [], token: null, mqtt: null });
}

export function restore(): void {
  const kept = SecureStore.getItem(KEY);
  apply(kept ? (JSON.parse(kept) as Account) : null);
}

/** The origin of an address as people write it; null if it is none. */
export function originOf(address: string): string | null {
  const text = address.trim();
  try {
    const { origin, protocol } = new URL(text.includes('://') ? text : `https://${text}`);
    return ['http:', 'https:'].includes(protocol) ? origin : null;
  } catch {
    return null;
  }
}

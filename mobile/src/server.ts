// The phone keeps the address of the server for the next start.

import * as SecureStore from 'expo-secure-store';

const KEY = 'meridian.account';

/** Null until a server is chosen. */
export function keptServer(): string | null {
  const kept = SecureStore.getItem(KEY);
  return kept ? (JSON.parse(kept) as { server: string }).server : null;
}

/** Replaces the whole entry, in which an earlier version of the app has a session and a password. */
export const keepServer = (server: string): void =>
  SecureStore.setItem(KEY, JSON.stringify({ server }));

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

// The page's address: which page, which vehicle or fence, which filter. So a view can be reloaded,
// shared, and continued on another node.

import { useSyncExternalStore } from 'react';

import { link } from './link';

export { link };

export const PAGES = [
  'fleet',
  'fences',
  'alerts',
  'reports',
  'mqtt',
  'operations',
  'access',
] as const;
export type PageName = (typeof PAGES)[number];

export const hasMap = (page: PageName): boolean =>
  !['reports', 'mqtt', 'operations', 'access'].includes(page);

export interface Route {
  page: PageName;
  /** A vehicle's key, or a fence's id. */
  item: string | null;
  query: URLSearchParams;
}

export function parse(hash: string): Route {
  const [path = '', query = ''] = hash.replace(/^#\/?/, '').split(/\?(.*)/s);
  const [name, ...rest] = path.split('/');
  const page = PAGES.find((known) => known === name) ?? 'fleet';
  let item: string | null = null;
  try {
    item = rest.length ? decodeURIComponent(rest.join('/')) || null : null;
  } catch {
    // An address that was cut in the middle of a character shows the page without an item.
  }
  return { page, item, query: new URLSearchParams(query) };
}

export function go(target: string, { replace = false } = {}): void {
  if (!replace) {
    location.hash = target;
    return;
  }
  history.replaceState(null, '', target);
  dispatchEvent(new HashChangeEvent('hashchange'));
}

const subscribe = (listener: () => void) => {
  addEventListener('hashchange', listener);
  return () => removeEventListener('hashchange', listener);
};

/** The shown view. */
let parsed: { hash: string; route: Route } | null = null;
const current = (): Route => {
  // An edited fence stays until its user has answered whether to discard it.
  if (!parsed || (parsed.hash !== location.hash && unsaved.draft === null)) {
    parsed = { hash: location.hash, route: parse(location.hash) };
  }
  return parsed.route;
};

/** Writes the state of the shown view into its address, unless the user is leaving that view. */
export function rewrite(target: string): void {
  if (parsed?.hash !== location.hash) return;
  history.replaceState(null, '', target);
  parsed.hash = location.hash;
}

/** Goes back to the address of the shown view. Returns the other address; null if there is none. */
export function stay(): string | null {
  const wanted = location.hash;
  if (!parsed || parsed.hash === wanted) return null;
  history.pushState(null, '', parsed.hash);
  return wanted || link('fleet');
}

export const useRoute = (): Route => useSyncExternalStore(subscribe, current);

/** A draft that is not stored yet. It moves with the page when another node takes over. */
export const unsaved: { draft: string | null; isMoving: boolean } = {
  draft: null,
  isMoving: false,
};

/** The address of the view with its draft, for a move to another node. */
export function whole(): string {
  unsaved.isMoving = true;
  if (unsaved.draft === null) return location.hash;
  return link('fences', null, `draft=${encodeURIComponent(unsaved.draft)}`);
}

// Keeps the files of the page, so that it opens at once, and while its node is down. Shows alerts
// while the page is closed.
//
// Requests to the API are not touched: the page sends them with the token of its session.
// The build replaces the three constants, and makes one file of this one and its imports.

import { noticeOfPushed } from './alerts/pushed';

const VERSION = 'VERSION';
const FILES = ['FILES'];
/** During an upgrade, a load balancer may bring files of another release. None may be kept. */
const HASHES = { FILES: 'HASH' };
const CACHE = `meridian-${VERSION}`;
/** How long the node may take to send the page before the kept one opens. */
const PAGE_MAX_MS = 3000;

self.addEventListener('install', (event) => {
  // `reload`: not from the HTTP cache, which may have files of the version before.
  const requests = FILES.map(
    (file) => new Request(file, { cache: 'reload', integrity: HASHES[file] }),
  );
  event.waitUntil(caches.open(CACHE).then((cache) => cache.addAll(requests)));
});

self.addEventListener('activate', (event) => {
  const removeOthers = async () => {
    const names = await caches.keys();
    const others = names.filter((name) => name.startsWith('meridian-') && name !== CACHE);
    await Promise.all(others.map((name) => caches.delete(name)));
    await self.clients.claim();
  };
  event.waitUntil(removeOthers());
});

/**
 * The page itself comes from the node if that answers, because its headers follow the configuration
 * of the node.
 */
async function page(cache) {
  try {
    const fresh = await fetch('/', { signal: AbortSignal.timeout(PAGE_MAX_MS) });
    if (fresh.ok) {
      await cache.put('/', fresh.clone());
      return fresh;
    }
  } catch {
    // The node is down, or slow.
  }
  return cache.match('/');
}

async function answer(request, path) {
  const cache = await caches.open(CACHE);
  const known = path === '/' ? await page(cache) : await cache.match(path);
  return known ?? fetch(request);
}

self.addEventListener('fetch', (event) => {
  const { origin, pathname } = new URL(event.request.url);
  const isOurs = origin === self.location.origin && FILES.includes(pathname);
  if (event.request.method === 'GET' && isOurs) event.respondWith(answer(event.request, pathname));
});

// The page asks for this after its user has agreed to reload.
self.addEventListener('message', (event) => {
  if (event.data === 'activate') self.skipWaiting();
});

self.addEventListener('push', (event) => {
  const pushed = event.data.json();
  const { title, tag, hash } = noticeOfPushed(pushed);
  // The same sentence of a rule is a new alert, which must sound again.
  const again = pushed.title && { renotify: true };
  const options = { tag, icon: '/icon-192.png', data: { hash }, ...again };
  event.waitUntil(self.registration.showNotification(title, options));
});

self.addEventListener('notificationclick', (event) => {
  event.notification.close();
  const target = event.notification.data?.hash ?? '#/alerts';
  const open = async () => {
    const windows = await self.clients.matchAll({ type: 'window', includeUncontrolled: true });
    // The metrics and the description of the API have the same origin.
    const page = windows.find(({ url }) => new URL(url).pathname === '/');
    if (!page) return self.clients.openWindow(`/${target}`);
    page.postMessage({ hash: target });
    return page.focus();
  };
  event.waitUntil(open());
});

// Notifications while the page is closed: the node sends them to the push service of the browser.
//
// settings ─► **push** ─► browser, node. From then on: node ─► push service ─► service worker

import { call, segment } from '../api/client';
import type { Page, PushBrowser } from '../api/types';
import type { Settings } from '../settings';
import { Observable } from '../ui/observable';
import { fromQuery, toConditions } from './filter';
import type { Obstacle } from './notify';

/** The node is told about this browser again after this time. */
const RENEW_MS = 86_400_000;

/**
 * closed: notifications come also while the page is closed. open: only while it is open. refused:
 * the same, because the browser refuses others.
 */
type Reach = 'closed' | 'open' | 'refused';

/** How notifications come, or why they do not. Null while they are switched off. */
export const notifyState = new Observable<Reach | Obstacle | null>(null);

/** The last change. Each waits for the one before, so that the last click counts. */
let change = Promise.resolve();

/** Has the node send alerts to this browser, if both can do that. */
export function subscribe(settings: Settings): Promise<void> {
  change = change.then(async () => {
    // A node that does not answer leaves the notifications to the page.
    notifyState.set(await register(settings).catch(() => 'open' as const));
  });
  return change;
}

/** Ends that. */
export function unsubscribe(): Promise<void> {
  change = change.then(async () => {
    notifyState.set(null);
    try {
      const subscription = await (await pushManager())?.getSubscription();
      if (subscription) await end(subscription);
    } catch {
      // The browser has ended it, and the push service tells the node with the next message.
    }
  });
  return change;
}

async function register({ language, units, notifyFor, onlyRules }: Settings): Promise<Reach> {
  const { public_key: key } = await call<{ public_key: string | null }>('push');
  const push = await pushManager();
  if (!key || !push) return 'open';
  const known = await push.getSubscription();
  // A browser binds its subscription to the key of the cluster.
  if (known && keyOf(known) !== key) await end(known);
  const options = { userVisibleOnly: true, applicationServerKey: key };
  const subscription = await push.subscribe(options).catch(() => null);
  if (!subscription) return 'refused';
  const conditions = toConditions(fromQuery(new URLSearchParams(notifyFor)));
  const wanted = { ...conditions, language, units };
  const browser = await find(subscription);
  const isSame = Object.entries(wanted).every(
    ([name, value]) => String(browser?.[name as keyof typeof wanted]) === String(value),
  );
  const hasSameSource = Boolean(browser?.only_rules) === onlyRules;
  if (!browser || !isSame || !hasSameSource || Date.now() - browser.renewed > RENEW_MS) {
    const body = { ...wanted, only_rules: onlyRules, subscription };
    await call('push/subscriptions', { method: 'POST', body });
  }
  return 'closed';
}

/** Null if this browser has none, or the page was opened for the first time just now. */
async function pushManager(): Promise<PushManager | null> {
  const registration = await navigator.serviceWorker?.getRegistration();
  return (registration?.active && registration.pushManager) ?? null;
}

async function end(subscription: PushSubscription): Promise<void> {
  await subscription.unsubscribe();
  const browser = await find(subscription);
  if (browser) await call(`push/subscriptions/${segment(browser.id)}`, { method: 'DELETE' });
}

/** This browser, as the node knows it. */
async function find({ endpoint }: PushSubscription): Promise<PushBrowser | undefined> {
  const { data } = await call<Page<PushBrowser>>('push/subscriptions');
  return data.find((browser) => browser.endpoint === endpoint);
}

/** The key of a subscription, as the node writes it. */
function keyOf({ options }: PushSubscription): string {
  const bytes = new Uint8Array(options.applicationServerKey ?? new ArrayBuffer(0));
  const text = btoa(String.fromCharCode(...bytes));
  return text.replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

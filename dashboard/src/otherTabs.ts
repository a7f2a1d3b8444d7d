// One session for all tabs of a browser. The tabs hand it to each other, and none writes it to a
// lasting storage: it is forgotten with the last tab.

import { token } from './api/token';
import { user } from './api/user';
import type { Credentials } from './live/socket';
import { unsaved } from './route';
import { credentials } from './settings';

interface TabSession {
  token: string | null;
  name: string | null;
  credentials: Credentials | null;
}

/** wanted: a tab has opened. offered: the answer. changed: a user has signed in or out. */
type TabMessage = { kind: 'wanted' } | ({ kind: 'offered' | 'changed' } & TabSession);

let channel: BroadcastChannel | undefined;

const tell = (message: TabMessage) => channel?.postMessage(message);

const own = (): TabSession => ({
  token: token.get(),
  name: user.get()?.user ?? null,
  credentials: credentials.get(),
});

function take(session: TabSession): void {
  const known = user.get();
  credentials.set(session.credentials);
  token.set(session.token);
  if (known === null || (session.token !== null && known.user === session.name)) return;
  // The data, the draft and the live events of the user before must not stay.
  unsaved.draft = null;
  location.reload();
}

/** Asks the other tabs for their session, and answers them from now on. */
export function joinOtherTabs(): void {
  channel = new BroadcastChannel('meridian.session');
  channel.onmessage = ({ data }: MessageEvent<TabMessage>) => {
    const hasOwn = token.get() !== null;
    if (data.kind === 'wanted') {
      if (hasOwn) tell({ kind: 'offered', ...own() });
    } else if (data.kind === 'changed' || !hasOwn) take(data);
  };
  if (token.get() === null) tell({ kind: 'wanted' });
}

/** Called after the user has signed in or out here. */
export const tellOtherTabs = (): void => tell({ kind: 'changed', ...own() });

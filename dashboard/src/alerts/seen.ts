// The newest alert that this browser has shown, by the clock of the node. It outlasts the tab.

import { Observable } from '../ui/observable';

const STORED = 'meridian.seen';

// For a new browser, the alerts from its first visit on are new.
if (!Number(localStorage.getItem(STORED))) localStorage.setItem(STORED, String(Date.now()));

const read = () => Number(localStorage.getItem(STORED));

export const seenUntilMs = new Observable(read());

export function markSeen(ms: number): void {
  if (ms <= seenUntilMs.get()) return;
  localStorage.setItem(STORED, String(ms));
  seenUntilMs.set(ms);
}

// Another tab shows the alerts.
addEventListener('storage', ({ key }) => {
  if (key === STORED) seenUntilMs.set(read());
});

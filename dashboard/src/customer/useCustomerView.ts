// Asks the node for the vehicle of a link, again and again, until the vehicle has arrived.

import { useEffect, useState } from 'react';

import type { CustomerView } from '../api/types';

const POLL_MS = 5000;
/** Another node behind the same address may know a link that one node calls unknown. */
const POLL_ENDED_MS = 15_000;
const ANSWER_TIMEOUT_MS = 15_000;

export interface Watched {
  /** Null until the first answer, and after the end of the link. */
  view: CustomerView | null;
  hasEnded: boolean;
  /** Whether the last request has failed. */
  isCutOff: boolean;
}

/** Null if the link has ended. */
async function read(token: string): Promise<CustomerView | null> {
  const answer = await fetch('/track/vehicle', {
    headers: { Authorization: `Bearer ${token}` },
    signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS),
  });
  if (answer.status === 404) return null;
  if (!answer.ok) throw new Error(`the node answers with the status ${answer.status}`);
  return answer.json() as Promise<CustomerView>;
}

export function useCustomerView(token: string): Watched {
  const [watched, setWatched] = useState<Watched>({ view: null, hasEnded: false, isCutOff: false });
  useEffect(() => {
    let [isStopped, timer, pauseMs] = [false, 0, POLL_MS];
    const poll = async (isFirst: boolean) => {
      try {
        if (isFirst || !document.hidden) {
          const view = await read(token);
          setWatched({ view, hasEnded: view === null, isCutOff: false });
          if (view && view.arrived !== null) return;
          pauseMs = view ? POLL_MS : POLL_ENDED_MS;
        }
      } catch {
        setWatched((known) => ({ ...known, isCutOff: !known.hasEnded }));
      }
      if (!isStopped) timer = window.setTimeout(() => void poll(false), pauseMs);
    };
    void poll(true);
    return () => {
      isStopped = true;
      clearTimeout(timer);
    };
  }, [token]);
  return watched;
}

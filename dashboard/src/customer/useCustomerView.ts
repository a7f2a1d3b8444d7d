// Asks the node for the vehicle of a link, again and again, until the link has ended.

import { useEffect, useState } from 'react';

import type { CustomerView } from '../api/types';

const POLL_MS = 5000;
const ANSWER_TIMEOUT_MS = 15_000;

export interface Watched {
  /** Null until the first answer, and after the end of the link. */
  view: CustomerView | null;
  hasEnded: boolean;
  /** Whether the last request has failed. */
  isCutOff: boolean;
}

/** Null if the link has ended. */
async function read(token: string, stop: AbortSignal): Promise<CustomerView | null> {
  const answer = await fetch('/track/vehicle', {
    headers: { Authorization: `Bearer ${token}` },
    signal: AbortSignal.any([stop, AbortSignal.timeout(ANSWER_TIMEOUT_MS)]),
  });
  if (answer.status === 404) return null;
  if (!answer.ok) throw new Error(`the node answers with the status ${answer.status}`);
  return answer.json() as Promise<CustomerView>;
}

export function useCustomerView(token: string): Watched {
  const [watched, setWatched] = useState<Watched>({ view: null, hasEnded: false, isCutOff: false });
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const poll = async (isFirst: boolean) => {
      try {
        if (isFirst || !document.hidden) {
          const view = await read(token, stop.signal);
          setWatched({ view, hasEnded: view === null, isCutOff: false });
          if (view === null || view.arrived !== null) return;
        }
      } catch {
        if (stop.signal.aborted) return;
        setWatched((known) => ({ ...known, isCutOff: true }));
      }
      timer = window.setTimeout(() => void poll(false), POLL_MS);
    };
    void poll(true);
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [token]);
  return watched;
}

// Signs in at the company's OpenID Connect provider.
//
// form ─► provider ─► **this page, with a code** ─► session. The tab keeps the secret of the
// sign-in meanwhile, so a link with the code of another browser begins no session.

import { call } from './api/client';
import type { ProviderRedirect, SignInMethods } from './api/types';
import { beginSession } from './api/user';
import { tellOtherTabs } from './otherTabs';
import { whole } from './route';
import { Observable } from './ui/observable';

const PENDING = 'meridian.sign-in';
/** The query with which a page begins the sign-in at once. */
const AT_ONCE = '?sign_in=company';
/** A node makes several requests to the provider. */
const FINISH_TIMEOUT_MS = 40_000;

interface Pending {
  state: string;
  verifier: string;
  redirect_url: string;
  /** The view that opens afterwards. */
  hash: string;
}

/** Why the last sign-in has failed: the error code of the provider, or the error of a call. */
export const failure = new Observable<{ code: string } | { error: unknown } | null>(null);

export const readMethods = (): Promise<SignInMethods> => call('session/methods');

const ownUrl = ({ redirect_urls }: SignInMethods): string | undefined =>
  redirect_urls.find((url) => new URL(url).origin === location.origin);

/** Leaves the page for the provider. */
export async function goToProvider(methods: SignInMethods): Promise<void> {
  const redirect_url = ownUrl(methods);
  if (redirect_url === undefined) {
    // Only the page to which the provider sends the browser back can read the secret.
    const [first] = methods.redirect_urls;
    if (first) location.assign(new URL(`${AT_ONCE}${whole()}`, first));
    return;
  }
  const options = { method: 'POST', body: { redirect_url } } as const;
  const { url, state, verifier } = await call<ProviderRedirect>('session/oidc', options);
  const pending: Pending = { state, verifier, redirect_url, hash: whole() };
  sessionStorage.setItem(PENDING, JSON.stringify(pending));
  location.assign(url);
}

async function finish(query: URLSearchParams): Promise<void> {
  const pending = JSON.parse(sessionStorage.getItem(PENDING) ?? 'null') as Pending | null;
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, '', `/${pending?.hash ?? ''}`);
  const code = query.get('code');
  if (pending?.state !== query.get('state')) failure.set({ code: 'state' });
  else if (code === null) failure.set({ code: query.get('error') ?? 'code' });
  else {
    const { state, verifier, redirect_url } = pending;
    const body = { code, state, verifier, redirect_url };
    await beginSession('session/oidc/code', body, FINISH_TIMEOUT_MS);
    tellOtherTabs();
  }
}

/** Continues a sign-in, if the address of the page belongs to one. */
export async function continueSignIn(): Promise<void> {
  const query = new URLSearchParams(location.search);
  try {
    if (query.has('state')) await finish(query);
    else if (location.search === AT_ONCE) {
      history.replaceState(null, '', `/${location.hash}`);
      const methods = await readMethods();
      if (ownUrl(methods)) await goToProvider(methods);
    }
  } catch (error) {
    failure.set({ error });
  }
}

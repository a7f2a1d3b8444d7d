// Calls of the HTTP API.
//
// page ─► **client** ─► /api/v1. Each call has the token of the session, if there is one.

import { noteMissingShards } from './missingShards';
import { token } from './token';
import type { Page } from './types';

/** Time limit of one call. The node itself gives up after a minute. */
const ANSWER_TIMEOUT_MS = 15_000;
/** Entries that one call may return. */
const LIMIT = 10_000;

/** The node has refused a request. `field` is a JSON pointer into the body, or a parameter. */
export class Refused extends Error {
  constructor(
    readonly status: number,
    detail: string,
    readonly field?: string,
    /** The whole problem document. */
    readonly document: object = {},
  ) {
    super(detail);
  }
}

/** The node did not answer. */
export class Unreachable extends Error {}

let origin = '';

/** Chooses the node of the phone app. The page calls the node that has served it. */
export function setNode(chosen: string): void {
  origin = chosen;
}

type Listener = (isReached: boolean) => void;
const listeners = new Set<Listener>();

/** Calls `listener` after each call, with whether the node has answered. */
export function onReach(listener: Listener): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

const tell = (isReached: boolean) => listeners.forEach((listener) => listener(isReached));

export interface Options {
  method?: 'GET' | 'PUT' | 'POST' | 'DELETE';
  body?: unknown;
  signal?: AbortSignal;
  timeoutMs?: number;
}

/** Calls `path` below /api/v1, and returns the JSON of the answer. */
export async function call<T>(path: string, options: Options = {}): Promise<T> {
  const response = await send(`/api/v1/${path}`, options);
  if (response.status === 204 || response.status === 202) return undefined as T;
  return response.json() as Promise<T>;
}

/** The file at `path` below /api/v1. */
export async function download(path: string): Promise<Blob> {
  return (await send(`/api/v1/${path}`, {})).blob();
}

/** The ETag of `path` below /api/v1; null if it has none. */
export async function versionOf(path: string): Promise<string | null> {
  const response = await send(`/api/v1/${path}`, {});
  // An unread body would keep its connection.
  await response.text();
  return response.headers.get('ETag');
}

async function send(url: string, options: Options): Promise<Response> {
  const { method = 'GET', body, signal, timeoutMs = ANSWER_TIMEOUT_MS } = options;
  const limit = AbortSignal.timeout(timeoutMs);
  const session = token.get();
  const init: RequestInit = {
    method,
    signal: signal ? AbortSignal.any([signal, limit]) : limit,
    headers: {
      // The page has a form to sign in, so that the browser need not open a dialog of its own.
      'X-Requested-With': 'dashboard',
      ...(session && { Authorization: `Bearer ${session}` }),
    },
  };
  if (body !== undefined) {
    init.body = body instanceof Blob || typeof body === 'string' ? body : JSON.stringify(body);
  }
  let response: Response;
  try {
    response = await fetch(origin + url, init);
  } catch (error) {
    // The page has given up the call itself: that says nothing about the node.
    if (signal?.aborted) throw error;
    tell(false);
    throw new Unreachable(error instanceof Error ? error.message : String(error));
  }
  tell(true);
  if (response.ok) {
    noteMissingShards(url, response.headers);
    return response;
  }
  const problem = (await response.json().catch(() => ({}))) as { detail?: string; field?: string };
  const detail = problem.detail ?? response.statusText;
  throw new Refused(response.status, detail, problem.field, problem);
}

/**
 * The entries of a list, page by page, at most `max`. `logSinceMs`: the node has deleted events
 * before this time.
 */
export async function list<T>(
  path: string,
  { max = Infinity, signal }: { max?: number; signal?: AbortSignal } = {},
): Promise<{ data: T[]; hasMore: boolean; logSinceMs: number | null; lacksShards: boolean }> {
  const data: T[] = [];
  let cursor: string | null = null;
  let logSinceMs: number | null;
  let lacksShards = false;
  do {
    const parameters: string[] = [`limit=${Math.min(LIMIT, Math.max(1, max - data.length))}`];
    if (cursor !== null) parameters.push(`cursor=${encodeURIComponent(cursor)}`);
    const glue = path.includes('?') ? '&' : '?';
    const page: Page<T> = await call(`${path}${glue}${parameters.join('&')}`, { signal });
    data.push(...page.data);
    cursor = page.meta.cursor;
    logSinceMs = page.meta.log_since ?? null;
    lacksShards ||= Boolean(page.meta.missing_shards?.length);
  } while (cursor !== null && data.length < max);
  return { data, hasMore: cursor !== null, logSinceMs, lacksShards };
}

/** A name in a path, such as a device. */
export const segment = (name: string | number) => encodeURIComponent(String(name));

/** The text of an answer at `path` below /api/v1, in pieces as they arrive. */
export async function stream(path: string, options: Options): Promise<ReadableStream<string>> {
  return (await send(`/api/v1/${path}`, options)).body!.pipeThrough(new TextDecoderStream());
}

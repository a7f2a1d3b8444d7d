// The signed-in user. The role decides which parts of the page are shown. The node checks each call
// by itself.

import { Observable, useValue } from '../ui/observable';
import { Refused, call } from './client';
import { token } from './token';

/** Each role includes the ones before it. */
export const ROLES = ['viewer', 'dispatcher', 'operator', 'admin'] as const;
export type Role = (typeof ROLES)[number];

export interface User {
  /** Null if the node asks for no sign-in. */
  user: string | null;
  role: Role;
  /** Null for all regions. */
  regions: string[] | null;
  /** Absent for a user of the provider. */
  tenant?: string | null;
}

/** Null until the node has told it. */
export const user = new Observable<User | null>(null);

export const includes = (role: Role, wanted: Role) => ROLES.indexOf(role) >= ROLES.indexOf(wanted);

/** Whether the user has the role `wanted`, or a higher one. */
export function useMay(wanted: Role): boolean {
  const known = useValue(user);
  return known !== null && includes(known.role, wanted);
}

/** Whether the user may see the nodes, shards and sinks, which are no business of a tenant. */
export function useMayOperate(): boolean {
  const known = useValue(user);
  return known !== null && !known.tenant && includes(known.role, 'operator');
}

/** An id as the user writes it: the node puts the name of its tenant before it. */
export function shortId(id: string): string {
  const tenant = user.get()?.tenant;
  return tenant && id.startsWith(`${tenant}:`) ? id.slice(tenant.length + 1) : id;
}

/** Asks the node for the user of this page. */
export async function readUser(): Promise<User> {
  const found = await call<User>('session');
  user.set(found);
  return found;
}

export type SignIn = { username: string; password: string } | { token: string };

export const signIn = (credentials: SignIn): Promise<void> => beginSession('session', credentials);

/** Sends a proof to `path`, and continues with the session in the answer. */
export async function beginSession(path: string, body: object, timeoutMs?: number): Promise<void> {
  const options = { method: 'POST', body, ...(timeoutMs && { timeoutMs }) } as const;
  const session = await call<User & { token: string }>(path, options);
  token.set(session.token);
  user.set(session);
}

/** Ends the session on all nodes. */
export async function signOut(): Promise<void> {
  await call('session', { method: 'DELETE' }).catch((error: unknown) => {
    // It has ended already, or the user has lost the role.
    const hasEnded = error instanceof Refused && [401, 403].includes(error.status);
    if (!hasEnded) throw error;
  });
  token.set(null);
}

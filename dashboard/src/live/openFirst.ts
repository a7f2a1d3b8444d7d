// Tries the addresses of a node's sockets in turn.

import { type Socket, type SocketOptions, isUserRefused, openSocket } from './socket';

/** Opens the first socket that accepts the page. `refused`: one of them has refused the user. */
export async function openFirst(
  urls: string[],
  options: Omit<SocketOptions, 'url'>,
): Promise<Socket | 'refused' | 'failed'> {
  let isRefused = false;
  for (const url of urls) {
    try {
      return await openSocket({ url, ...options });
    } catch (error) {
      // The next address may accept the page.
      isRefused ||= isUserRefused(error);
    }
  }
  return isRefused ? 'refused' : 'failed';
}

import { afterEach, expect, it, vi } from 'vitest';

afterEach(() => vi.unstubAllGlobals());

it('a click on a notification opens the page, and not another document of the node', async () => {
  const handlers: Record<string, (event: object) => void> = {};
  const window = (path: string) => ({
    url: `https://fleet.example.com${path}`,
    postMessage: vi.fn(),
    focus: vi.fn(),
  });
  const [metrics, page] = [window('/metrics'), window('/#/fleet')];
  vi.stubGlobal('self', {
    addEventListener: (name: string, handler: (event: object) => void) => {
      handlers[name] = handler;
    },
    clients: { matchAll: async () => [metrics, page] },
  });
  // A path that the compiler does not follow: the script has no types.
  await import('./service-worker.js' as string);
  let opened: Promise<unknown> | undefined;
  handlers['notificationclick']!({
    notification: { close: () => undefined, data: { hash: '#/alerts/hel-7' } },
    waitUntil: (task: Promise<unknown>) => {
      opened = task;
    },
  });
  await opened;
  expect(page.postMessage).toHaveBeenCalledWith({ hash: '#/alerts/hel-7' });
  expect(metrics.focus).not.toHaveBeenCalled();
});

it('only the files of its own release are kept', async () => {
  const handlers: Record<string, (event: object) => void> = {};
  vi.stubGlobal('self', {
    addEventListener: (name: string, handler: (event: object) => void) => {
      handlers[name] = handler;
    },
  });
  const request = vi.fn();
  vi.stubGlobal('Request', request);
  vi.stubGlobal('caches', { open: async () => ({ addAll: () => undefined }) });
  vi.resetModules();
  await import('./service-worker.js' as string);
  handlers['install']!({ waitUntil: () => undefined });
  expect(request).toHaveBeenCalledWith('FILES', { cache: 'reload', integrity: 'HASH' });
});

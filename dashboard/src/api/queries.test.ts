import { QueryObserver, focusManager, onlineManager } from '@tanstack/react-query';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';

import { queries } from './queries';

beforeEach(() => {
  vi.useFakeTimers();
  queries.mount();
});

afterEach(() => {
  queries.unmount();
  queries.clear();
  vi.useRealTimers();
});

it('a view reads while offline, and not again when the network or the focus returns', async () => {
  const queryFn = vi.fn(async () => 'answer');
  onlineManager.setOnline(false);
  focusManager.setFocused(false);
  new QueryObserver(queries, { queryKey: ['users'], queryFn }).subscribe(vi.fn());
  await vi.advanceTimersByTimeAsync(1);
  expect(queries.getQueryData(['users'])).toBe('answer');
  onlineManager.setOnline(true);
  focusManager.setFocused(true);
  await vi.advanceTimersByTimeAsync(60_000);
  expect(queryFn).toHaveBeenCalledOnce();
});

it('an answer leaves the cache with its view', async () => {
  const view = new QueryObserver(queries, { queryKey: ['users'], queryFn: async () => 'answer' });
  const close = view.subscribe(vi.fn());
  await vi.advanceTimersByTimeAsync(1);
  expect(queries.getQueryData(['users'])).toBe('answer');
  close();
  await vi.advanceTimersByTimeAsync(1);
  expect(queries.getQueryCache().getAll()).toEqual([]);
});

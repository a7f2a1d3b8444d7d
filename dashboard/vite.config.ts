import { readdirSync, realpathSync } from 'node:fs';

import type { ProxyOptions } from 'vite';
import { defineConfig } from 'vitest/config';

import { placeNames, serviceWorker } from './build/plugins.ts';

/** The node that `npm run dev` shows, such as the first one of `meridian demo`. */
const node = process.env['MERIDIAN_API'] ?? 'http://127.0.0.1:18083';
const toNode: ProxyOptions = {
  target: node,
  changeOrigin: true,
  // The node compares the origin of a change with its own address.
  headers: { origin: node },
};
const OF_NODE = ['/api', '/metrics', '/openapi.json', '/healthz', '/map.pmtiles', '/track/'];

// The names have no hashes: the files are committed, and the node has a fixed route for each.
export default defineConfig({
  plugins: [placeNames(), serviceWorker('src/service-worker.js', readdirSync('public').sort())],
  server: {
    host: '127.0.0.1',
    // scripts/dashboard links the packages from a folder that all checkouts share.
    fs: { allow: ['.', realpathSync('node_modules')] },
    proxy: Object.fromEntries(OF_NODE.map((path) => [path, toNode])),
  },
  build: {
    target: 'es2022',
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    chunkSizeWarningLimit: 1700,
    rolldownOptions: {
      input: { dashboard: 'index.html', track: 'track.html' },
      // TanStack Query marks its modules with "use client", which only matters on a server.
      checks: { moduleLevelDirective: false },
      output: {
        entryFileNames: '[name].js',
        chunkFileNames: '[name].js',
        assetFileNames: ({ names }) =>
          names[0]?.endsWith('.css') ? 'dashboard.css' : '[name][extname]',
      },
    },
    cssCodeSplit: false,
  },
  worker: { format: 'es', rolldownOptions: { output: { entryFileNames: '[name].js' } } },
  test: { include: ['src/**/*.test.ts'], pool: 'threads', maxWorkers: 1 },
});

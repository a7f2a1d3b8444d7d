// Adds files to the page that are computed while it is built.

import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';

import { type Plugin, build } from 'vite';

import { places } from './places.ts';

const PLACES = 'places.json';

/** Serves and emits the names of towns. */
export function placeNames(): Plugin {
  const text = () => JSON.stringify(places());
  return {
    name: 'place-names',
    configureServer(server) {
      server.middlewares.use(`/${PLACES}`, (_, response) => response.end(text()));
    },
    generateBundle() {
      this.emitFile({ type: 'asset', fileName: PLACES, source: text() });
    },
  };
}

/**
 * Emits the service worker, with the names of the files that it keeps and their version. A file of
 * `public` belongs to the version only by its name.
 */
export function serviceWorker(source: string, publicFiles: string[]): Plugin {
  return {
    name: 'service-worker',
    apply: 'build',
    generateBundle: {
      order: 'post',
      async handler(_, bundle) {
        const hash = createHash('sha256');
        const hashes: Record<string, string> = {};
        for (const name of Object.keys(bundle).sort()) {
          const file = bundle[name]!;
          const content = file.type === 'chunk' ? file.code : file.source;
          hash.update(name).update(content);
          if (/\.(js|css)$/.test(name))
            hashes[`/${name}`] = `sha256-${createHash('sha256').update(content).digest('base64')}`;
        }
        for (const name of publicFiles) hash.update(readFileSync(`public/${name}`));
        const files = [...Object.keys(bundle), ...publicFiles]
          .filter((name) => name !== 'index.html')
          .sort()
          .map((name) => `/${name}`);
        const text = await oneFile(source, {
          "'VERSION'": JSON.stringify(hash.digest('hex').slice(0, 16)),
          "['FILES']": JSON.stringify(['/', ...files]),
          "{ FILES: 'HASH' }": JSON.stringify(hashes),
        });
        this.emitFile({ type: 'asset', fileName: 'service-worker.js', source: text });
      },
    },
  };
}

/**
 * A script with all that it imports. Not every browser takes a service worker with imports. Each
 * text of `constants` is replaced in the script itself.
 */
async function oneFile(source: string, constants: Record<string, string>): Promise<string> {
  const replace: Plugin = {
    name: 'constants',
    enforce: 'pre',
    transform(code, id) {
      if (!id.endsWith(source)) return null;
      const replaced = Object.entries(constants).reduce(
        (text, [name, value]) => text.replace(name, value),
        code,
      );
      return { code: replaced, map: null };
    },
  };
  const built = await build({
    configFile: false,
    logLevel: 'warn',
    publicDir: false,
    plugins: [replace],
    build: {
      target: 'es2022',
      write: false,
      rollupOptions: { input: resolve(source), output: { format: 'iife' } },
    },
  });
  if (!('output' in built)) throw new Error(`${source} became several files`);
  return built.output[0].code;
}

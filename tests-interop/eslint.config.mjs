// Configuration for the JavaScript and TypeScript outside the dashboard and the mobile app.
import { createRequire } from 'node:module';

// Unlike `import`, `require` searches NODE_PATH, which scripts/lint-scripts sets to its packages.
const require = createRequire(import.meta.url);
const js = require('@eslint/js');
const globals = require('globals');
const typescript = require('typescript-eslint');

export default [
  js.configs.recommended,
  ...typescript.configs.strict.map((config) => ({ ...config, files: ['**/*.ts'] })),
  {
    files: ['**/*client.js', '**/provider.js'],
    languageOptions: { sourceType: 'commonjs', globals: globals.node },
  },
];

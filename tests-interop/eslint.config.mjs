// Configuration for all JavaScript of the project.
import { createRequire } from 'node:module';

// Unlike `import`, `require` searches NODE_PATH, which scripts/lint-scripts sets to its packages.
const require = createRequire(import.meta.url);
const js = require('@eslint/js');
const globals = require('globals');

export default [
  js.configs.recommended,
  {
    files: ['**/client.js', '**/provider.js'],
    languageOptions: { sourceType: 'commonjs', globals: globals.node },
  },
];

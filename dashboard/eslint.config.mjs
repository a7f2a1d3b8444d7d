import js from '@eslint/js';
import { defineConfig } from 'eslint/config';
import hooks from 'eslint-plugin-react-hooks';
import globals from 'globals';
import typescript from 'typescript-eslint';

// Names of devices, clients and fences come from outside. React shows them as text. Markup made
// from texts would let such a name run as a program.
const markup = ['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'dangerouslySetInnerHTML'];
const asMarkup = markup.flatMap((name) => [
  { selector: `MemberExpression[property.name="${name}"]`, message: 'show texts as text' },
  { selector: `JSXAttribute[name.name="${name}"]`, message: 'show texts as text' },
]);

export default defineConfig(
  { ignores: ['dist', 'node_modules'] },
  js.configs.recommended,
  ...typescript.configs.strict,
  hooks.configs.flat['recommended-latest'],
  {
    rules: {
      // An index that was checked just before.
      '@typescript-eslint/no-non-null-assertion': 'off',
      'no-restricted-syntax': ['error', ...asMarkup],
      'no-eval': 'error',
      'max-lines-per-function': ['error', { max: 70, skipComments: true, skipBlankLines: true }],
      'max-lines': ['error', 500],
    },
  },
  { files: ['src/i18n/texts/*.ts', 'src/api/schemas.ts'], rules: { 'max-lines': 'off' } },
  { files: ['**/*.test.ts'], rules: { 'max-lines-per-function': 'off' } },
  { files: ['src/service-worker.js'], languageOptions: { globals: globals.serviceworker } },
);

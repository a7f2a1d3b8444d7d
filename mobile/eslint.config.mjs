import page from '../dashboard/eslint.config.mjs';

export default [
  ...page,
  {
    files: ['*.js'],
    // Metro reads its configuration with `require`.
    languageOptions: {
      globals: { require: 'readonly', module: 'writable', __dirname: 'readonly' },
    },
    rules: { '@typescript-eslint/no-require-imports': 'off' },
  },
];

import page from '../dashboard/eslint.config.mjs';

export default [
  ...page,
  {
    files: ['**/*.js', 'src/**/*.{ts,tsx}'],
    // Metro reads its configuration and finds pictures with `require`.
    languageOptions: {
      globals: { require: 'readonly', module: 'writable', __dirname: 'readonly' },
    },
    rules: { '@typescript-eslint/no-require-imports': 'off' },
  },
];

module.exports = (api) => ({
  presets: ['babel-preset-expo'],
  // Metro loads parts of a program by itself, and Jest does not.
  plugins: api.env('test') ? ['@babel/plugin-transform-dynamic-import'] : [],
});

module.exports = {
  preset: 'jest-expo',
  testEnvironment: './src/testing/environment.js',
  moduleNameMapper: {
    // The shared code uses the packages of the app, and not those of the page.
    '^(react|react/jsx.*|@babel/runtime/.*)$': '<rootDir>/node_modules/$1',
    '^@tanstack/react-query$': require.resolve('@tanstack/react-query'),
    // The builds for Node.js, which has no WebSocket of its own.
    '^mqtt$': require.resolve('mqtt'),
    '^ws$': require.resolve('ws'),
    '^\\.\\./pictures/(.+)\\.png$': '<rootDir>/pictures/$1@3x.png',
  },
};

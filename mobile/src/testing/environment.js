// Expo replaces `fetch` with one that needs a phone. The tests use that of Node.js.

const Environment = require('@react-native/jest-preset/jest/react-native-env');

// A node closes a connection that is idle for 10 s. While Jest compiles, Node.js misses that, and
// sends the next request into it. A phone would repeat that request, and Node.js does not.
function fetchOnNewConnection(url, init) {
  const headers = new globalThis.Headers(init?.headers);
  headers.set('Connection', 'close');
  return globalThis.fetch(url, { ...init, headers });
}

module.exports = class extends Environment {
  async setup() {
    await super.setup();
    this.global.fetchOfNode = fetchOnNewConnection;
  }
};

// Expo replaces `fetch` with one that needs a phone. The tests use that of Node.js.

const Environment = require('@react-native/jest-preset/jest/react-native-env');

module.exports = class extends Environment {
  async setup() {
    await super.setup();
    this.global.fetchOfNode = globalThis.fetch;
  }
};

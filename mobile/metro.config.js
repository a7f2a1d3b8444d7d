const { realpathSync } = require('node:fs');
const { resolve } = require('node:path');

const { getDefaultConfig } = require('expo/metro-config');

const config = getDefaultConfig(__dirname);
const shared = resolve(__dirname, '../dashboard/src');
const modules = resolve(__dirname, 'node_modules');
// scripts/mobile links the packages from a folder that all checkouts share.
config.watchFolders = [shared, realpathSync(modules)];
// The shared code uses the packages of the app, and not those of the page.
config.resolver.resolveRequest = (context, name, platform) => {
  const isOfApp = context.originModulePath.startsWith(shared) && !name.startsWith('.');
  const origin = isOfApp && { originModulePath: resolve(__dirname, 'index.ts') };
  return context.resolveRequest({ ...context, ...origin }, name, platform);
};

module.exports = config;

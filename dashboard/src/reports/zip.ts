// Replaces the module with which write-excel-file packs its files (`vite.config.ts`). For a large
// table, that module starts workers from texts, which the security policy of the page forbids.

import { zipSync } from 'fflate';

export default async function zip(files: Record<string, Uint8Array>): Promise<ArrayBufferLike> {
  return zipSync(files).buffer;
}

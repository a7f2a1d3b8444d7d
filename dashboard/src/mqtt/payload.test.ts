import { expect, it } from 'vitest';

import { showPayload } from './payload';

const encoded = (text: string) => new TextEncoder().encode(text);

it('text stays as it was sent, and is cut between characters', () => {
  const json = '{"id":\t9007199254740993}\n';
  expect(showPayload(encoded(json), 100)).toEqual({ text: json, isBinary: false });
  expect(showPayload(encoded('ääää'), 5)).toEqual({ text: 'ää …', isBinary: false });
});

it('other bytes are hexadecimal, also if they are valid UTF-8', () => {
  expect(showPayload(Uint8Array.of(0x61, 0xc3), 9)).toEqual({ text: '61 c3', isBinary: true });
  expect(showPayload(Uint8Array.of(8, 1, 16), 2)).toEqual({ text: '08 01 …', isBinary: true });
});

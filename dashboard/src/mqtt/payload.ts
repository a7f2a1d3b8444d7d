// A payload as people can read it: as the text that it is, or else in hexadecimal.

export interface ShownPayload {
  text: string;
  isBinary: boolean;
}

/** Control characters other than tabs and line breaks. Protobuf is often valid UTF-8. */
const UNPRINTABLE = /[^\P{Cc}\t\n\r]/u;

function textOf(bytes: Uint8Array, isCut: boolean): string | null {
  try {
    // With `stream`, a character that the cut has divided is no mistake.
    const text = new TextDecoder('utf-8', { fatal: true }).decode(bytes, { stream: isCut });
    return UNPRINTABLE.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** JSON stays as it was sent: parsing it would round large numbers. */
export function showPayload(payload: Uint8Array, bytesMax: number): ShownPayload {
  const [bytes, isCut] = [payload.subarray(0, bytesMax), payload.length > bytesMax];
  const text = textOf(bytes, isCut);
  const shown = text ?? Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
  return { text: isCut ? `${shown} …` : shown, isBinary: text === null };
}

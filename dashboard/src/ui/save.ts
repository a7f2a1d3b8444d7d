// Hands a file to the browser, which saves it.

/** The browser reads a file after the click that saves it has returned. */
const SAVE_TIMEOUT_MS = 60_000;

export function save(file: Blob, name: string): void {
  const anchor = document.createElement('a');
  anchor.href = URL.createObjectURL(file);
  anchor.download = name;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), SAVE_TIMEOUT_MS);
}

// Texts as a search compares them: people type neither capitals nor accents.

/** Letters that Unicode does not split into a plain letter and a mark. */
const PLAIN: Record<string, string> = { ł: 'l', ø: 'o', đ: 'd', ı: 'i', ß: 'ss', æ: 'ae', œ: 'oe' };

export function searchable(text: string): string {
  const lower = text.toLowerCase();
  // A search goes through the whole fleet each second, and most texts are plain already.
  if (/^[ -~]*$/.test(lower)) return lower;
  return lower.normalize('NFKD').replace(/[łøđıßæœ]|\p{M}/gu, (letter) => PLAIN[letter] ?? '');
}

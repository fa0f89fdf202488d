/** Shortens long values for display in messages. Pure. */

/** Maximum length of a quoted path or value, in characters. */
export const longestQuote = 256;

/** Shortens `text` to `length` characters, replacing its middle with the original length. */
export function shortened(text: string, length = longestQuote): string {
  if (text.length <= length) return text;
  const gap = `[… ${String(text.length)} characters …]`;
  const kept = Math.max(length - gap.length, 2);
  const tail = Math.floor(kept / 4);
  return text.slice(0, kept - tail) + gap + text.slice(text.length - tail);
}

/** Shortens a latin1 name or path, decodes it as UTF-8 and quotes it. */
export function quoted(path: string): string {
  return JSON.stringify(Buffer.from(shortened(path, longestQuote), "latin1").toString("utf8"));
}

/** Shortens long values for display in messages. Pure. */

/** Shortens `text` to `length` characters, replacing its middle with the original length. */
export function shortened(text: string, length = 256): string {
  if (text.length <= length) return text;
  const gap = `[… ${text.length} characters …]`;
  const shown = Math.max(length - gap.length, 2);
  const tail = Math.floor(shown / 4);
  return text.slice(0, shown - tail) + gap + text.slice(text.length - tail);
}

/** Shortens a latin1 name or path, decodes it as UTF-8 and quotes it. */
export function quoted(path: string): string {
  return JSON.stringify(Buffer.from(shortened(path), "latin1").toString("utf8"));
}

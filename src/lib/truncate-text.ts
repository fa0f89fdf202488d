/** Shortens long values for display in messages. Pure. */

/** Shortens `text` to `length` characters by replacing its middle with "[… N characters …]". */
export function shortened(text: string, length = 256): string {
  if (text.length <= length) return text;
  const gap = `[… ${text.length} characters …]`;
  const shown = Math.max(length - gap.length, 2);
  const tail = Math.floor(shown / 4);
  return text.slice(0, shown - tail) + gap + text.slice(text.length - tail);
}

/** Formats a path for a message, shortened and quoted. `path` has one UTF-8 byte per character. */
export function quoted(path: string): string {
  return JSON.stringify(Buffer.from(shortened(path), "latin1").toString("utf8"));
}

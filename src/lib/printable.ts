/**
 * Makes other people's text safe to show. Any user can put escape sequences, direction overrides
 * and line feeds into a file name, a label or a job's command, and an administrator's terminal
 * would obey them. This is the only place that knows which characters those are.
 */

const unsafe = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;
/** The unsafe characters that `JSON.stringify` does not escape. */
const unsafeInJson = /[\x7f-\x9f\p{Bidi_Control}\u2028\u2029]/gu;
const named: Readonly<Record<string, string>> = {
  "\x07": "\\a",
  "\t": "\\t",
  "\n": "\\n",
  "\r": "\\r",
};

function escapeOf(character: string): string {
  const octal = (byte: number) => `\\${byte.toString(8).padStart(3, "0")}`;
  return named[character] ?? Array.from(new TextEncoder().encode(character), octal).join("");
}

export function isPrintable(text: string): boolean {
  return text.search(unsafe) < 0;
}

/** Returns a sentence as one line, with escapes such as `\n` and `\033`, like `ls --escape`. */
export function printable(text: string): string {
  return text.replace(unsafe, escapeOf);
}

/** Like `printable`, for text that is laid out already: keeps line feeds and tabs. */
export function printableLayout(text: string): string {
  return text.replace(unsafe, (each) => (each === "\n" || each === "\t" ? each : escapeOf(each)));
}

/** Removes the unsafe characters but tab, line feed and carriage return. */
export function withoutControls(text: string): string {
  return text.replace(unsafe, (each) => ("\t\n\r".includes(each) ? each : ""));
}

/**
 * Returns a name unchanged if it is printable. Otherwise quotes it like ls(1), so that it can be
 * pasted into a shell: `$'a\nb'`.
 */
export function quoteName(name: string): string {
  return isPrintable(name) ? name : `$'${printable(name.replace(/['\\]/g, "\\$&"))}'`;
}

/** Returns a JSON text that has the same value, and no unsafe character in its strings. */
export function printableJson(json: string): string {
  return json.replace(
    unsafeInJson,
    (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/** Paths as the API writes them: a byte that is not UTF-8 is U+FFFD and two hex digits. */

/** Escaped bytes, and characters that are invisible or that reorder the text around them. */
export const unprintable = /(\ufffd[89A-F][0-9A-F]|[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|^ | $)/gu;
const shortEscapes: Record<string, string> = { "\n": "\\n", "\r": "\\r", "\t": "\\t", " ": "␣" };

/** Spells out unprintable characters, so that they cannot disguise a name. */
export function printable(text: string): string {
  return text.replace(unprintable, (match) => {
    if (match.startsWith("\ufffd")) return `\\x${match.slice(1)}`;
    return shortEscapes[match] ?? `\\u{${match.codePointAt(0)!.toString(16).toUpperCase()}}`;
  });
}

/** Splits a path into names, resolving `.` and `..`. */
export function namesOf(path: string): string[] {
  const names: string[] = [];
  for (const name of path.split("/")) {
    if (name === "..") names.pop();
    else if (name !== "" && name !== ".") names.push(name);
  }
  return names;
}

export function pathOf(names: readonly string[]): string {
  return `/${names.join("/")}`;
}

export function parentOf(path: string): string {
  return pathOf(namesOf(path).slice(0, -1));
}

export function baseName(path: string): string {
  return namesOf(path).at(-1) ?? "/";
}

/** Returns an `after` cursor for a listing that starts at `name`, which sorts by bytes. */
export function cursorBefore(name: string): string | undefined {
  const last = /\ufffd([89A-F][0-9A-F])$|.$/su.exec(name);
  if (last === null) return undefined;
  const bytes = last[1] ? [parseInt(last[1], 16)] : [...new TextEncoder().encode(last[0])];
  const tail = [...bytes.slice(0, -1), bytes.at(-1)! - 1, 0xff].map((byte) =>
    byte < 0x80 ? String.fromCharCode(byte) : `\ufffd${byte.toString(16).toUpperCase()}`,
  );
  return name.slice(0, last.index) + tail.join("");
}

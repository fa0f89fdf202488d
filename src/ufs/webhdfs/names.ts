/**
 * Names as HDFS takes them: text without ":". Others are kept as `%B%` and their bytes, escaped; `nameOf` undoes `partOf` for all
 * names.
 */
const prefix = "%B%";
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** A name (latin1, one character per byte) as a part of a path in HDFS (text). */
export function partOf(name: string): string {
  if (!name.startsWith(prefix) && !name.includes(":")) {
    try {
      return utf8.decode(Buffer.from(name, "latin1"));
    } catch {
      // No text.
    }
  }
  return (
    prefix +
    name.replace(
      /[^!-$&-9;-~]/g,
      (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`,
    )
  );
}

export function nameOf(part: string): string {
  const bytes = Buffer.from(part, "utf8").toString("latin1");
  if (!bytes.startsWith(prefix)) return bytes;
  const name = bytes
    .slice(prefix.length)
    .replace(/%([0-9A-F]{2})/g, (_, hex: string) => String.fromCharCode(Number.parseInt(hex, 16)));
  return partOf(name) === part && !/[/\0]/.test(name) ? name : bytes;
}

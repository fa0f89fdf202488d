/** HDFS names must be UTF-8 without ":". Other names are percent-encoded after this prefix. */
const prefix = "%B%";
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Converts a latin1 file name to an HDFS path component. `nameOf` is the inverse. */
export function partOf(name: string): string {
  if (!name.startsWith(prefix) && !name.includes(":")) {
    try {
      return utf8.decode(Buffer.from(name, "latin1"));
    } catch {
      // The name is not valid UTF-8, so escape it.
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

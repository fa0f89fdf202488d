/** HDFS names must be UTF-8 without ":". Other names are percent-encoded after a prefix. */
import { latin1Of, percentDecoded, percentEncoded, validTextOf } from "../paths.ts";

const prefix = "%B%";

/** Converts a latin1 file name to an HDFS path component. `nameOf` is the inverse. */
export function partOf(name: string): string {
  const text = name.startsWith(prefix) || name.includes(":") ? undefined : validTextOf(name);
  return text ?? prefix + percentEncoded(name, /[^!-$&-9;-~]/g);
}

export function nameOf(part: string): string {
  const bytes = latin1Of(part);
  if (!bytes.startsWith(prefix)) return bytes;
  const name = percentDecoded(bytes.slice(prefix.length));
  return partOf(name) === part && !/[/\0]/.test(name) ? name : bytes;
}

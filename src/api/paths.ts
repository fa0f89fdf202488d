/**
 * Converts between the client's paths (latin1, one character per byte) and the API's (Unicode).
 *
 * A byte that is not part of valid UTF-8 appears as U+FFFD and two upper-case hex digits. Unlike
 * lone surrogates (PEP 383), this survives every JSON parser and URL encoder.
 */
import { fromText, toText } from "../client/path-names.ts";
import { decodeMessage, utf8Character } from "../lib/codec/names-in-text.ts";
import { withoutInodes } from "../lib/error-paths.ts";

/** U+FFFD as UTF-8, followed by the hex digits of a byte above 0x7F. */
const escaped = /\xef\xbf\xbd([89A-F][0-9A-F])/g;
/** A real U+FFFD that would be mistaken for an escape is escaped itself, byte by byte. */
const nonAscii = new RegExp(`(?!${escaped.source})(?:${utf8Character})|[\\x80-\\xff]`, "g");

/** Converts an internal path or name (latin1 bytes) to the Unicode form used in API responses. */
export function toApiPath(bytes: string): string {
  return bytes.replace(nonAscii, (match) =>
    match.length > 1 ? toText(match) : `\ufffd${match.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}

/** Converts a Unicode path or name from an API request to latin1 bytes. Reverses `toApiPath`. */
export function fromApiPath(text: string): string {
  return fromText(text).replace(escaped, byteOfHex);
}

/**
 * Decodes the latin1 paths in an error message, and removes its inode numbers.
 * @param path The path that the message is about, in latin1.
 */
export function toApiMessage(message: string, path?: string): string {
  return decodeMessage(withoutInodes(message, path));
}

/** Decodes a percent-encoded query value. Bytes that are not UTF-8 are escaped, not lost. */
export function decodeQueryValue(value: string): string {
  try {
    return decodeURIComponent(value);
  } catch {
    return toApiPath(value.replace(/%([0-9a-f]{2})/gi, byteOfHex));
  }
}

function byteOfHex(_match: string, hex: string): string {
  return String.fromCharCode(parseInt(hex, 16));
}

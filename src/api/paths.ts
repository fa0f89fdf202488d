/**
 * Converts between the client's paths (latin1, one character per byte) and the API's (Unicode).
 *
 * A byte that is not part of valid UTF-8 appears as U+FFFD and two upper-case hex digits. Unlike
 * lone surrogates (PEP 383), this survives every JSON parser and URL encoder.
 */
import { fromText, toText } from "../client/path-names.ts";

/** U+FFFD as UTF-8, followed by the hex digits of a byte above 0x7F. */
const escaped = /\xef\xbf\xbd([89A-F][0-9A-F])/g;
/** One well-formed multi-byte character (RFC 3629, section 4). */
const character = [
  /[\xc2-\xdf][\x80-\xbf]/,
  /(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]/,
  /(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{2}/,
]
  .map(({ source }) => source)
  .join("|");
/** A real U+FFFD that would be mistaken for an escape is escaped itself, byte by byte. */
const nonAscii = new RegExp(`(?!${escaped.source})(?:${character})|[\\x80-\\xff]`, "g");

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

/** Decodes the latin1 paths in a message, and leaves its other text alone. */
export function toApiMessage(message: string): string {
  return message.replace(nonAscii, (match) => (match.length > 1 ? toText(match) : match));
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

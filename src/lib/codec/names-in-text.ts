/** Decodes the names in a text. Names are latin1 strings, with one character for each byte. */

/** Matches one well-formed multi-byte character (RFC 3629, section 4). */
export const utf8Character = [
  /[\xc2-\xdf][\x80-\xbf]/,
  /(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]/,
  /(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{2}/,
]
  .map(({ source }) => source)
  .join("|");
const encoded = new RegExp(utf8Character, "g");

/** Decodes the latin1 paths in a message, and leaves its other text alone. */
export function decodeMessage(message: string): string {
  return message.replace(encoded, (bytes) => Buffer.from(bytes, "latin1").toString());
}

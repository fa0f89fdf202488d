/**
 * Converts between byte names and the strings of fuse-native. Each byte that is not valid UTF-8 is
 * escaped as one character in U+F780 … U+F7FF, so the mapping is reversible. Pure.
 *
 * Input from the kernel is lossy: the binding has already replaced invalid bytes with U+FFFD.
 */
import { WeirError } from "../../lib/errors.ts";
import { fromText } from "../../client/path-names.ts";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const ascii = /^\p{ASCII}*$/u;
const escaped = /[\uF780-\uF7FF]/;
/** Valid characters that must still be escaped: the range used for escapes, and U+FFFD. */
const ambiguous = /[\uF780-\uF7FF\uFFFD]/;
const escapeBase = 0xf700;

/** Converts a file name (one latin1 character per byte) to the string that fuse-native expects. */
export function textOf(name: string): string {
  if (ascii.test(name)) return name;
  const bytes = Buffer.from(name, "latin1");
  const text = decode(bytes);
  if (text !== undefined && !ambiguous.test(text)) return text;
  let result = "";
  for (let i = 0; i < bytes.length;) {
    const character = characterAt(bytes, i);
    if (character === undefined) {
      result += String.fromCharCode(escapeBase + bytes[i]!);
      i++;
    } else {
      result += character.text;
      i += character.length;
    }
  }
  return result;
}

/**
 * Converts a string from fuse-native to a file name (one latin1 character per byte).
 * @throws WeirError `InvalidArgument` if the original name was not valid UTF-8
 */
export function nameOf(text: string): string {
  if (ascii.test(text)) return text;
  if (text.includes("\uFFFD")) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot use the name "${text}": this mount accepts only valid UTF-8`,
    );
  }
  if (!escaped.test(text)) return fromText(text);
  let name = "";
  for (const character of text) {
    name += escaped.test(character)
      ? String.fromCharCode(character.charCodeAt(0) - escapeBase)
      : fromText(character);
  }
  return name;
}

function decode(bytes: Uint8Array): string | undefined {
  try {
    return decoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/**
 * Decodes the UTF-8 character at byte `at`. Returns undefined if it is invalid or needs escaping.
 */
function characterAt(bytes: Buffer, at: number): { text: string; length: number } | undefined {
  const first = bytes[at]!;
  const length = first < 0x80 ? 1 : first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4;
  const text = decode(bytes.subarray(at, at + length));
  return text === undefined || ambiguous.test(text) ? undefined : { text, length };
}

/**
 * Maps the slash-separated parts of keys to file names and back. Parts that are not valid file
 * names are escaped with the prefix `%S3%`, so that every key has a unique path:
 *
 * | key | path |
 * |---|---|
 * | `a//b`, `/a` (empty parts) | `a/%S3%/b`, `%S3%/a` |
 * | `a/./b`, `a/../b` | `a/%S3%%2E/b`, `a/%S3%%2E%2E/b` |
 * | a part with NUL, or starting with `%S3%` or `%B%` | `%S3%` + part, NUL and `%` escaped |
 * | both `a` and `a/b` | `a` is the directory, `%S3%a%` the object |
 * | `a/` with content (not a directory marker) | `a/%S3%%` |
 * | a part longer than 255 bytes | `%S3%` + its start + `%#` + a digest |
 *
 * Conversely, a name that is not UTF-8 or starts with `%B%` is stored with the prefix `%B%`. So is
 * a name that matches the argument `unsafe`, which is `ObjectStore.unsafeNames`.
 *
 * Invariants
 * 1. `nameOf` and `objectNameOf` together are injective, and `parseName` inverts them. A digest is
 *    resolved by listing.
 * 2. `partOf` and `nameOf` are inverses for all unescaped names.
 */
import { WeirError } from "../../lib/errors.ts";
import { escapePrefix, isEscaped } from "../../lib/escaped-names.ts";
import { bytesPrefix, partOf } from "../../lib/s3-limits.ts";
import { hashOf, latin1Of, percentDecoded, percentEncoded, validTextOf } from "../paths.ts";

const maxNameBytes = 255;
/**
 * When an overlong key component is abbreviated, this many of its leading bytes (after escaping)
 * are kept.
 */
const headBytes = 180;

/** The key part that a file name denotes. Strings are Unicode, not latin1. */
export type ParsedName =
  | {
      readonly kind: "part";
      readonly part: string;
      /** True if the name denotes the object at this key, never a directory of the same name. */
      readonly isObject: boolean;
    }
  | {
      readonly kind: "long";
      /** The leading characters of the key component that was abbreviated. */
      readonly head: string;
      readonly digest: string;
      readonly isObject: boolean;
    };

/**
 * Converts a component of an object key to a file name. For an object that has the same name as a
 * directory, use `objectNameOf`.
 */
export function nameOf(part: string, unsafe?: RegExp): string {
  const bytes = latin1Of(part);
  return (
    bytesOf(bytes, unsafe) ??
    (isOrdinary(bytes) && !unsafe?.test(bytes) ? bytes : escaped(part, ""))
  );
}

/**
 * Returns the escaped file name for an object that has the same name as a directory, or whose key
 * ends in a slash.
 */
export function objectNameOf(part: string): string {
  return escaped(part, "%");
}

/**
 * Converts a file name back to a component of an object key.
 * @throws WeirError `InvalidArgument` for an invalid escaped name
 */
export function parseName(name: string, operation: string, unsafe?: RegExp): ParsedName {
  if (!isEscaped(name)) return { kind: "part", part: partOf(name, unsafe), isObject: false };
  const isObject = name.length > escapePrefix.length && name.endsWith("%");
  const rest = name.slice(escapePrefix.length, isObject ? -1 : undefined);
  const long = /^([^]*)%#([0-9a-f]{32})$/.exec(rest);
  if (long !== null) {
    const head = unescaped(long[1]!);
    if (head !== undefined) return { kind: "long", head, digest: long[2]!, isObject };
  } else {
    const part = unescaped(rest);
    if (part !== undefined && (isObject ? objectNameOf(part) : nameOf(part, unsafe)) === name) {
      return { kind: "part", part, isObject };
    }
  }
  throw new WeirError(
    "InvalidArgument",
    `${operation}: names that begin with "${escapePrefix}" are reserved for escaped S3 keys, and this is not a valid one`,
  );
}

/**
 * Returns the unescaped key component, by which S3 sorts this name. For a name that was shortened
 * because of its length, returns only the component's start.
 */
export function escapedSortKey(name: string): string {
  const rest = name.slice(escapePrefix.length).replace(/(?:%#[0-9a-f]{32})?%?$/, "");
  return percentDecoded(rest);
}

export function digestOf(part: string): string {
  return hashOf(latin1Of(part));
}

function isOrdinary(bytes: string): boolean {
  return (
    bytes !== "" &&
    bytes !== "." &&
    bytes !== ".." &&
    bytes.length <= maxNameBytes &&
    !bytes.includes("\0") &&
    !isEscaped(bytes) &&
    !bytes.startsWith(bytesPrefix)
  );
}

function escaped(part: string, end: string): string {
  const bytes = latin1Of(part);
  const isDots = bytes === "." || bytes === "..";
  const name = escapePrefix + percentEncoded(bytes, isDots ? /\./g : /[\0%]/g) + end;
  if (bytes.length <= maxNameBytes && name.length <= maxNameBytes) return name;
  const head = percentEncoded(latin1Of(headOf(part)), /[\0%]/g);
  return `${escapePrefix}${head}%#${digestOf(part)}${end}`;
}

/** Returns the longest prefix of whole characters that fits in `headBytes`. */
function headOf(part: string): string {
  let head = "";
  let space = headBytes;
  for (const character of part) {
    space -= character === "\0" || character === "%" ? 3 : Buffer.byteLength(character);
    if (space < 0) break;
    head += character;
  }
  return head;
}

/** Decodes an escaped part. Returns undefined if the encoding is invalid. */
function unescaped(rest: string): string | undefined {
  return /%(?!00|25|2E)/.test(rest) ? undefined : validTextOf(percentDecoded(rest));
}

/**
 * Decodes a key component with the prefix `%B%`, which is used to store non-UTF-8 file names.
 * Returns undefined for any other component.
 */
function bytesOf(bytes: string, unsafe: RegExp | undefined): string | undefined {
  if (!bytes.startsWith(bytesPrefix)) return undefined;
  const name = percentDecoded(bytes.slice(bytesPrefix.length));
  const isName = name.length <= maxNameBytes && !/[/\0]/.test(name) && !isEscaped(name);
  return isName && latin1Of(partOf(name, unsafe)) === bytes ? name : undefined;
}

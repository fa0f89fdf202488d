/**
 * Paths below the root of a mount: latin1 strings (one character per byte) without a leading slash,
 * "" for the root.
 *
 * Invariant: a path that passed `componentsOf` has no empty component, no "." and no "..", so that
 * joining it to a root never leads above the root.
 */
import { createHash } from "node:crypto";
import { WeirError } from "../lib/errors.ts";
import {
  isExchangePath,
  isParkedPath,
  isIndexPath,
  isLogPath,
  isStagingPath,
  isUnlinkedPath,
  notesDirectory,
  privateDirectories,
  renamesDirectory,
  temporaryPrefix,
  isKeptPath,
} from "../lib/reserved-names.ts";
import { isUtf8 } from "node:buffer";

/** Name prefix of the retained previous versions of overwritten files. */
export const replacedPrefix = `${temporaryPrefix}old-`;

/** Returns the hidden name of a file's previous version. Hashing keeps it within NAME_MAX. */
export function replacedName(name: string): string {
  return replacedPrefix + hashOf(name);
}

/**
 * Splits a path into components. Returns [] for the root.
 * @throws WeirError `InvalidArgument` for an absolute path, an empty component, ".", "..", NUL, or
 *   a reserved name
 */
export function componentsOf(path: string, operation: string): readonly string[] {
  if (path === "") return [];
  const names = path.split("/");
  if (isStagingPath(path) || isLogPath(path) || isIndexPath(path)) return names;
  for (const [level, name] of names.entries()) {
    if (name === "" || name === "." || name === ".." || name.includes("\0")) {
      throw new WeirError(
        "InvalidArgument",
        `${operation}: a component is ${JSON.stringify(name)}, expected a normalized path relative to the mount's root`,
      );
    }
    const isAllowed = isExchangePath(name) || (level === 0 && isKeptPath(name));
    if (name.startsWith(temporaryPrefix) && !isAllowed) {
      throw new WeirError(
        "InvalidArgument",
        `${operation}: names that begin with "${temporaryPrefix}" are reserved for writes in progress`,
      );
    }
  }
  return names;
}

/**
 * Like `componentsOf`, but also accepts Weir's hidden directories, and the files that were deleted
 * while open.
 */
export function internalComponentsOf(path: string, operation: string): readonly string[] {
  if ([...privateDirectories, notesDirectory, renamesDirectory].includes(path)) return [path];
  if (isUnlinkedPath(path)) return path.split("/");
  return componentsOf(path, operation);
}

/**
 * Rejects the temporary names that Weir uses while swapping two files (`exchangePath`). A file
 * created under such a name would be hidden from listings.
 *
 * @throws WeirError `InvalidArgument`
 */
export function rejectExchangePath(path: string, operation: string): void {
  if (!isExchangePath(path) || isParkedPath(path)) return;
  throw new WeirError(
    "InvalidArgument",
    `${operation}: the name is reserved for temporary use while Weir swaps two files`,
  );
}

/** Splits a path, which must not be the root, into its parent and last component. */
export function splitPath(path: string): { parent: string; name: string } {
  const slash = path.lastIndexOf("/");
  return { parent: slash < 0 ? "" : path.slice(0, slash), name: path.slice(slash + 1) };
}

/** Formats a path for messages: decoded as UTF-8 and quoted. */
export function quoteUfsPath(path: string): string {
  return JSON.stringify(textOf(path));
}

/** Returns the prefix of an error message about a UFS path. */
export function cannot(ufs: { readonly uri: string }, verb: string, path: string): string {
  return `Cannot ${verb} ${quoteUfsPath(path)} in ${ufs.uri}`;
}

/** Returns the prefix of an error message about a rename. */
export function cannotRename(ufs: { readonly uri: string }, from: string, to: string): string {
  return `Cannot rename ${quoteUfsPath(from)} to ${quoteUfsPath(to)} in ${ufs.uri}`;
}

/** Rejects the root of the mount. @throws WeirError `InvalidArgument` */
export function requireBelowRoot(path: string, operation: string): void {
  if (path !== "") return;
  throw new WeirError("InvalidArgument", `${operation}: it is the root of the mount`);
}

/** Refuses to move a directory into itself. @throws WeirError `InvalidArgument` */
export function requireTargetOutsideSource(from: string, to: string, operation: string): void {
  if (!to.startsWith(`${from}/`)) return;
  throw new WeirError("InvalidArgument", `${operation}: the target is inside the source`);
}

/** Checks that a write's source supplied the declared number of bytes. */
export function assertLength(given: number, expected: number, operation: string): void {
  if (given === expected) return;
  const actual = given > expected ? `more than ${expected}` : given;
  const reason = `the source supplied ${actual} bytes, expected ${expected}`;
  throw new WeirError("InvalidArgument", `${operation}: ${reason}`);
}

/** Appends a name to a directory's path or key. */
export function joinPath(directory: string, name: string): string {
  return directory === "" ? name : `${directory}/${name}`;
}

/** Hashes a latin1 name to 32 hexadecimal digits. */
export function hashOf(name: string): string {
  return createHash("sha256").update(name, "latin1").digest("hex").slice(0, 32);
}

/** Most paths are ASCII, which needs no conversion. */
const nonAscii = /[\u0080-\uffff]/;

/** Encodes text as UTF-8 in a latin1 string. `textOf` is the inverse. */
export function latin1Of(text: string): string {
  return nonAscii.test(text) ? Buffer.from(text, "utf8").toString("latin1") : text;
}

export function textOf(latin1: string): string {
  return nonAscii.test(latin1) ? Buffer.from(latin1, "latin1").toString("utf8") : latin1;
}

/** Like `textOf`, but returns undefined for invalid UTF-8. */
export function validTextOf(latin1: string): string | undefined {
  if (!nonAscii.test(latin1)) return latin1;
  return isUtf8(Buffer.from(latin1, "latin1")) ? textOf(latin1) : undefined;
}

/** Replaces the bytes that match the global `pattern` with `%XX`. */
export function percentEncoded(latin1: string, pattern: RegExp): string {
  const hexOf = (byte: string) => Buffer.from(byte, "latin1").toString("hex").toUpperCase();
  return latin1.replace(pattern, (byte) => `%${hexOf(byte)}`);
}

export function percentDecoded(text: string): string {
  return text.replace(/%([0-9a-f]{2})/gi, (_, hex: string) =>
    Buffer.from(hex, "hex").toString("latin1"),
  );
}

/** Returns a path's ancestors and the path itself, top down. */
export function prefixesOf(path: string): string[] {
  const names = path.split("/");
  return names.map((_, end) => names.slice(0, end + 1).join("/"));
}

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
  isStagingPath,
  isUnlinkedPath,
  stagingDirectory,
  temporaryPrefix,
  unlinkedDirectory,
} from "../lib/reserved-names.ts";

/** Name prefix of the retained previous versions of overwritten files. */
export const replacedPrefix = `${temporaryPrefix}old-`;

/** Returns the hidden name of a file's previous version. Hashing keeps it within NAME_MAX. */
export function replacedName(name: string): string {
  const digest = createHash("sha256").update(name, "latin1").digest("hex").slice(0, 32);
  return `${replacedPrefix}${digest}`;
}

/**
 * Splits a path into components. Returns [] for the root.
 * @throws WeirError `InvalidArgument` for an absolute path, an empty component, ".", "..", NUL, or
 *   a reserved name
 */
export function componentsOf(path: string, operation: string): readonly string[] {
  if (path === "") return [];
  const names = path.split("/");
  if (isStagingPath(path)) return names;
  for (const name of names) {
    if (name === "" || name === "." || name === ".." || name.includes("\0")) {
      throw new WeirError(
        "InvalidArgument",
        `${operation}: a component is ${JSON.stringify(name)}, expected a normalized path relative to the mount's root`,
      );
    }
    if (name.startsWith(temporaryPrefix) && !isExchangePath(name)) {
      throw new WeirError(
        "InvalidArgument",
        `${operation}: names that begin with "${temporaryPrefix}" are reserved for writes in progress`,
      );
    }
  }
  return names;
}

/** Like `componentsOf`, but also accepts the hidden directories of staged and unlinked files. */
export function internalComponentsOf(path: string, operation: string): readonly string[] {
  if (path === stagingDirectory) return [path];
  if (path === unlinkedDirectory || isUnlinkedPath(path)) return path.split("/");
  return componentsOf(path, operation);
}

/**
 * Rejects a temporary path of an exchange (`exchangePath`), which listings would hide.
 * @throws WeirError `InvalidArgument`
 */
export function rejectExchangePath(path: string, operation: string): void {
  if (!isExchangePath(path)) return;
  throw new WeirError("InvalidArgument", `${operation}: the name is reserved for exchanging files`);
}

/** Splits a path, which must not be the root, into its parent and last component. */
export function splitPath(path: string): { parent: string; name: string } {
  const slash = path.lastIndexOf("/");
  return { parent: slash < 0 ? "" : path.slice(0, slash), name: path.slice(slash + 1) };
}

/** Formats a path for messages: decoded as UTF-8 and quoted. */
export function quoteUfsPath(path: string): string {
  return JSON.stringify(Buffer.from(path, "latin1").toString("utf8"));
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
export function assertLength(given: number, wanted: number, operation: string): void {
  if (given !== wanted) {
    throw new WeirError(
      "InvalidArgument",
      `${operation}: the source gave ${given > wanted ? "more than " : ""}${Math.min(given, wanted)} bytes, expected ${wanted}`,
    );
  }
}

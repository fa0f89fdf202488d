/**
 * Path resolution as in path_resolution(7). Absolute symbolic links resolve from the root of the
 * Weir namespace, wherever it is mounted. Pure.
 */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import { type Actor, uidOf } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { mayHideDirectory } from "../mounts/object-stores.ts";
import { deniedBy, type Found, lookup, type UnloadedName } from "../core/queries.ts";

/** Maximum number of symbolic links followed in one path, as on Linux. */
const maxLinks = 40;
const stickyForAll = 0o1002;

export interface PathOptions {
  readonly caller: Actor;
  /** The directory in which the path starts. Default: the root. */
  readonly start?: InodeId | undefined;
  /** Whether to follow a final symbolic link. A trailing slash always follows it. */
  readonly follow?: boolean | undefined;
  /** Treats symbolic links like other special files, and never follows them. */
  readonly noSymlinks?: boolean | undefined;
}

/** Resolves an absolute path. The result's `parent` is undefined for `/`. */
export function resolvePath(reader: PointReader, path: string, options: PathOptions): Found {
  const steps = pathSteps(reader, path, options);
  for (;;) {
    const { done, value } = steps.next();
    if (done === true) return value;
  }
}

/** Like `resolvePath`, but yields each name first so that the caller can sync it with the UFS. */
export function* pathSteps(
  reader: PointReader,
  path: string,
  { caller, start = rootInodeId, follow = false, noSymlinks = false }: PathOptions,
): Generator<UnloadedName, Found> {
  const followsLast = follow || path.endsWith("/");
  const rest = namesOf(path);
  let at: Found = lookup(reader, start, ".", "superuser");
  for (let links = 0; at.found && rest.length > 0;) {
    const above: Inode = at.inode;
    const name = rest.pop()!;
    const isAncestor = rest.length > 0 || path.endsWith("/");
    const step: UnloadedName = { directory: above.id, name, isAncestor };
    yield step;
    at = lookup(reader, above.id, name, caller);
    if (!at.found && at.indexed !== undefined) {
      const below = [name, ...rest.reverse()].join("/") + (path.endsWith("/") ? "/" : "");
      return { ...at, indexed: { root: above, rest: below } };
    }
    if (!at.found && at.unloaded !== undefined)
      return { ...at, unloaded: rest.length === 0 ? step : { ...step, below: rest.reverse() } };
    if (at.found && isAncestor && mayHideDirectory(reader, step))
      return { found: false, code: "NotDirectory", unloaded: step };
    const target: string | undefined = at.found && !noSymlinks ? at.inode.target : undefined;
    if (!at.found || target === undefined || (rest.length === 0 && !followsLast)) continue;
    if (!mayFollow(caller, above, at.inode)) return deniedBy(above);
    if (++links > maxLinks) return { found: false, code: "InvalidArgument", unloaded: undefined };
    rest.push(...namesOf(target));
    at = lookup(reader, target.startsWith("/") ? rootInodeId : above.id, ".", "superuser");
  }
  return at;
}

/** Returns the path components in reverse order. */
function namesOf(path: string): string[] {
  return path
    .split("/")
    .filter((name) => name !== "")
    .reverse();
}

/**
 * Implements Linux's `fs.protected_symlinks`: in a sticky, world-writable directory, only links
 * owned by the caller or the directory's owner are followed.
 */
function mayFollow(caller: Actor, directory: Inode, link: Inode): boolean {
  if (directory.attributesPending === true) return false;
  if ((directory.mode & stickyForAll) !== stickyForAll) return true;
  return link.uid === (uidOf(caller) ?? 0) || link.uid === directory.uid;
}

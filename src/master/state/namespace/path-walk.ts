/**
 * Where paths lead, as path_resolution(7) has it. A link whose target begins with a slash leads on from the root of the namespace,
 * wherever that may be mounted. Pure.
 */
import { rootInodeId } from "../../../lib/ids.ts";
import type { Caller } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { deniedBy, type Found, lookup, type Unknown } from "../core/queries.ts";

/** As on Linux: a path that leads through more is taken for one without an end. */
const maxLinks = 40;
const stickyForAll = 0o1002;

export interface PathOptions {
  readonly caller?: Caller | undefined;
  /** Whether a link that the path ends in is followed, as it is anyway where a slash comes after it. */
  readonly follow?: boolean | undefined;
}

/** Walks an absolute path, as `lookup` its names. `parent` is undefined for `/`. */
export function resolvePath(reader: PointReader, path: string, options: PathOptions = {}): Found {
  const steps = pathSteps(reader, path, options);
  for (;;) {
    const { done, value } = steps.next();
    if (done === true) return value;
  }
}

/** As `resolvePath`; gives each name before it is looked up, so that it can be brought in line with its store. */
export function* pathSteps(
  reader: PointReader,
  path: string,
  { caller, follow = false }: PathOptions,
): Generator<Unknown, Found> {
  const followsLast = follow || path.endsWith("/");
  const rest = namesOf(path);
  let at: Found = lookup(reader, rootInodeId, ".");
  for (let links = 0; at.found && rest.length > 0; ) {
    const above: Inode = at.inode;
    const name = rest.pop()!;
    yield { directory: above.id, name };
    at = lookup(reader, above.id, name, caller);
    const target: string | undefined = at.found ? at.inode.target : undefined;
    if (!at.found || target === undefined || (rest.length === 0 && !followsLast)) continue;
    if (!mayFollow(caller, above, at.inode)) return deniedBy(above);
    if (++links > maxLinks) return { found: false, code: "InvalidArgument", unloaded: undefined };
    rest.push(...namesOf(target));
    at = lookup(reader, target.startsWith("/") ? rootInodeId : above.id, ".");
  }
  return at;
}

/** The last one first. */
function namesOf(path: string): string[] {
  return path
    .split("/")
    .filter((name) => name !== "")
    .reverse();
}

/**
 * As with Linux's `fs.protected_symlinks`: where anybody may leave a link, those of others lead nobody to what they may not
 * change themselves.
 */
function mayFollow(caller: Caller | undefined, directory: Inode, link: Inode): boolean {
  if (directory.attributesPending === true) return false;
  if ((directory.mode & stickyForAll) !== stickyForAll) return true;
  return link.uid === (caller?.uid ?? 0) || link.uid === directory.uid;
}

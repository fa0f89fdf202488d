/**
 * Directories that behave like the key prefixes of an object store. An implicit directory is
 * created by the command that publishes a file in it, and removed by the command that deletes its
 * last entry with `prune`. Concurrent uploads and deletions therefore need no coordination.
 * A prefix that is found in an object store without a directory marker is implicit too.
 *
 * Separate mkdir and rmdir calls would race with other gateways, and leave directories behind after
 * a crash. Write-back creates no directory marker for an implicit directory, and pruning leaves one
 * that Weir has not seen.
 *
 * Invariant: pruning discards no settings. A directory stops being implicit when its owner, mode or
 * an extended attribute is set, and is kept while it has a policy or belongs to a job.
 */
import { type InodeId, rootInodeId } from "../../../../lib/ids.ts";
import type { CommandOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import { requireRemovable, requireWriteIn } from "../../access/permissions.ts";
import {
  type Context,
  patchInode,
  patchInternal,
  Refusal,
  refuse,
  requireAtMost,
} from "../../context/context.ts";
import type { Inode, Link } from "../../core/model.ts";
import { edgeOf, inodeOf } from "../../core/queries.ts";
import { addInode, requireWritableDirectory, rmdir, unlink } from "./entries.ts";
import { requireEdge, requireValidName } from "../../namespace/links.ts";
import { defaultsOf, noteDefaultRights } from "../../mounts/default-rights.ts";
import { areSameRights } from "../../../../rpc/inode-rules/rights.ts";
import { needsMarker, setMarker } from "../../writeback/markers.ts";
import { queueCreate } from "../../writeback/queue.ts";
import { setProperties } from "../../writeback/properties.ts";
import { uidOf } from "../../../../rpc/protocol/namespace.ts";

/** Maximum number of path components, which is the most that an S3 key can have. */
const maxLevels = 512;
/**
 * A command may always create or prune this many directory levels. It may go further only if its
 * log entry has made at most `maxEntryChanges` changes by then, which bounds the time to apply the
 * entry.
 */
const cheapLevels = 16;
const maxEntryChanges = 10_000;

/**
 * Creates the missing parent directories of a command's path, like `mkdir -p`. Returns the parent
 * and name of its last component. `creator` applies if the caller is the superuser.
 */
export function makeParents(
  context: Context,
  command: CommandOf<"publish" | "putMarker" | "putMarkerConditionally">,
  creator: Pick<Inode, "uid">,
): Link {
  const { below = [] } = command;
  const uid = uidOf(context.caller) ?? creator.uid;
  requireAtMost(below.length, maxLevels, "names");
  let link: Link = { parent: command.parent, name: command.name };
  for (const [level, name] of below.entries()) {
    requireBudget(context, level);
    if (edgeOf(context.state, link.parent, link.name) === undefined) {
      makePrefix(context, link, { uid, isMarker: false });
    }
    const { child } = edgeOf(context.state, link.parent, link.name)!;
    // Descend only into directories created through Weir. A directory found in the UFS may have
    // entries that are not loaded, because the leader loads UFS metadata only for the command's
    // first path component.
    if (requireWritableDirectory(context, child).createdAtMs === undefined) {
      refuse("Stale", `"${link.name}" was found in the UFS`);
    }
    link = { parent: child, name };
  }
  return link;
}

interface Prefix {
  readonly uid: number;
  readonly isMarker: boolean;
  /** The permissions that it may have at most. */
  readonly maxMode?: number | undefined;
}

function makePrefix(context: Context, link: Link, prefix: Prefix): InodeId {
  const directory = addPrefix(context, link, prefix);
  if (directory.writeType !== "MUST_CACHE") queueCreate(context, directory);
  return directory.id;
}

/** Creates a directory with the rights of a key's prefix, and queues nothing. */
export function addPrefix(context: Context, link: Link, { uid, isMarker, maxMode }: Prefix): Inode {
  requireValidName(link.name);
  const parent = requireWritableDirectory(context, link.parent);
  let created = addInode(
    context,
    {
      kind: "create",
      ...link,
      fileKind: "directory",
      mode: parent.mode,
      uid,
      gid: parent.gid,
      target: undefined,
      lease: false,
      exclusive: true,
      writeType: undefined,
    },
    { isPrefix: true },
  );
  if (maxMode !== undefined)
    created = patchInode(context, created.id, { mode: created.mode & (0o7000 | maxMode) });
  const directory = patchInode(context, created.id, {
    isImplicit: isMarker ? undefined : true,
    hasMarker: isMarker || needsMarker(context, created, parent),
  });
  // A prefix that has only inherited the mount's defaults stores no rights either.
  if (!directory.hasMarker && defaultsOf(context.state, parent) && areSameRights(directory, parent))
    noteDefaultRights(context, directory, parent.defaultRights!.layer);
  return directory;
}

export function putMarker(context: Context, command: CommandOf<"putMarker">): StatusResult {
  const inode = markDirectory(context, command);
  // The caller may write the marker, but need not own its directory.
  const unchecked: Context = { ...context, caller: "superuser" };
  return setProperties(unchecked, { kind: "setProperties", inode, properties: command.properties });
}

function markDirectory(context: Context, command: CommandOf<"putMarker">): InodeId {
  const uid = uidOf(context.caller) ?? command.uid;
  requireWritableDirectory(context, command.parent);
  const link = makeParents(context, command, { uid });
  const edge = edgeOf(context.state, link.parent, link.name);
  if (edge === undefined) return makePrefix(context, link, { uid, isMarker: true });
  const directory = requireMarkable(context, edge.child, link);
  if (directory.isImplicit === true) patchInode(context, directory.id, { isImplicit: undefined });
  else if (command.exclusive && directory.hasMarker === true) {
    refuse("VersionConflict", `the marker "${link.name}/" exists already`);
  }
  setMarker(context, directory, true);
  return directory.id;
}

/** Returns an existing directory, if the caller may write its marker. */
export function requireMarkable(context: Context, id: InodeId, { name }: Link): Inode {
  const directory = requireWritableDirectory(context, id);
  if (directory.attributesPending === true) refuse("Stale", `"${name}" was found in the UFS`);
  requireWriteIn(context, directory);
  return directory;
}

export function unlinkAndPrune(context: Context, command: CommandOf<"unlink">): StatusResult {
  return pruning(context, command, () => unlink(context, command));
}

export function rmdirAndPrune(context: Context, command: CommandOf<"rmdir">): void {
  if (command.whenEmpty === true) {
    const parent = requireWritableDirectory(context, command.parent);
    const child = inodeOf(context.state, requireEdge(context, parent, command.name).child)!;
    requireRemovable(context, parent, child);
    if (child.childCount > 0 && !child.mountPoint) {
      patchInode(context, child.id, { isImplicit: true, properties: undefined });
      if (!needsMarker(context, child, parent)) setMarker(context, child, false);
      return;
    }
  }
  pruning(context, command, () => rmdir(context, command));
}

/** Calls `remove`, and then prunes the parent if the command asks for that. */
function pruning<R>(context: Context, command: CommandOf<"unlink" | "rmdir">, remove: () => R): R {
  if (command.prune !== true) return remove();
  const result = removeKey(context, command.parent, remove);
  prune(context, command.parent);
  return result;
}

/**
 * Calls `remove` for an entry of `parent`. Unlike after unlink(2), the parent need not outlive its
 * prefix in the object store, whose other keys may be deleted outside Weir.
 */
function removeKey<R>(context: Context, parent: InodeId, remove: () => R): R {
  const hasLostNames = inodeOf(context.state, parent)?.hasLostNames;
  const result = remove();
  patchInternal(context, parent, { hasLostNames });
  return result;
}

/**
 * Removes the directory `from` and then its ancestors, as long as each is implicit and empty.
 * That needs no permission: in a sticky bucket, another user may have created the prefix.
 */
export function prune(context: Context, from: InodeId): void {
  const unchecked: Context = { ...context, caller: "superuser" };
  for (let id = from, level = 0; ; level++) {
    const { isImplicit, childCount, policies, lineage, link } = inodeOf(context.state, id)!;
    if (isImplicit !== true || childCount > 0 || (policies ?? lineage?.producer) !== undefined)
      return;
    // Never prune a top-level directory, because it is an S3 bucket. An implicit directory can get
    // there through a rename.
    if (link === undefined || link.parent === rootInodeId) return;
    requireBudget(context, level);
    try {
      const command = { kind: "rmdir", ...link } as const;
      removeKey(context, link.parent, () => rmdir(unchecked, command, context.caller));
    } catch (thrown) {
      // If the removal is refused, just stop. There is nothing to roll back, because `rmdir` makes
      // all its checks before it changes anything.
      if (thrown instanceof Refusal) return;
      throw thrown;
    }
    id = link.parent;
  }
}

function requireBudget({ notes, session }: Context, level: number): void {
  // The leader's commands record what a UFS has already done, so they cannot be refused.
  if (session === 0) return;
  if (level !== cheapLevels || notes.changes.size <= maxEntryChanges) return;
  refuse("Busy", "too many deep paths were changed at once; try again");
}

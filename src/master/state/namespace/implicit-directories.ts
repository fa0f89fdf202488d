/**
 * Directories that behave like the key prefixes of an object store. An implicit directory is
 * created by the command that publishes a file in it, and removed by the command that deletes its
 * last entry with `prune`. Concurrent uploads and deletions therefore need no coordination.
 *
 * Invariant: pruning discards no settings. A directory stops being implicit when its owner, mode or
 * an extended attribute is set, and is kept while it has a policy or belongs to a job.
 */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { requireRemovable } from "../access/permissions.ts";
import { type Context, patchInode, Refusal, refuse, requireAtMost } from "../core/context.ts";
import type { Inode, Link } from "../core/model.ts";
import { edgeOf, inodeOf } from "../core/queries.ts";
import { create, requireWritableDirectory, rmdir, unlink } from "./commands.ts";
import { requireEdge } from "./links.ts";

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
 * Creates the missing parent directories for a `publish` command, like `mkdir -p`. Returns the
 * parent and name under which to link the file.
 */
export function makeParents(context: Context, command: CommandOf<"publish">, file: Inode): Link {
  const { below = [] } = command;
  const { uid, gid } = context.caller ?? file;
  requireAtMost(below.length, maxLevels, "names");
  let link: Link = { parent: command.parent, name: command.name };
  for (const [level, name] of below.entries()) {
    requireBudget(context, level);
    if (edgeOf(context.state, link.parent, link.name) === undefined) {
      create(context, {
        ...{ kind: "create", ...link, fileKind: "directory", mode: 0o777, umask: 0o022, uid, gid },
        ...{ target: undefined, lease: false, exclusive: true, writeType: undefined },
        implicit: true,
      });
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

export function unlinkAndPrune(context: Context, command: CommandOf<"unlink">): CommandResult {
  const result = unlink(context, command);
  if (command.prune === true) prune(context, command.parent);
  return result;
}

export function rmdirAndPrune(context: Context, command: CommandOf<"rmdir">): CommandResult {
  if (command.whenEmpty === true) {
    const parent = requireWritableDirectory(context, command.parent);
    const child = inodeOf(context.state, requireEdge(context, parent, command.name).child)!;
    requireRemovable(context, parent, child);
    if (child.childCount > 0) {
      patchInode(context, child.id, { isImplicit: true });
      return { ok: true };
    }
  }
  const result = rmdir(context, command);
  if (command.prune === true) prune(context, command.parent);
  return result;
}

/**
 * Removes the directory `from` and then its ancestors, as long as each is implicit and empty and
 * the caller may remove it.
 */
function prune(context: Context, from: InodeId): void {
  for (let id = from, level = 0; ; level++) {
    const { isImplicit, childCount, policies, lineageId, link } = inodeOf(context.state, id)!;
    if (isImplicit !== true || childCount > 0 || (policies ?? lineageId) !== undefined) return;
    // Never prune a top-level directory, because it is an S3 bucket. An implicit directory can get
    // there through a rename.
    if (link === undefined || link.parent === rootInodeId) return;
    requireBudget(context, level);
    try {
      rmdir(context, { kind: "rmdir", ...link });
    } catch (thrown) {
      // If the removal is refused, just stop. There is nothing to roll back, because `rmdir` makes
      // all its checks before it changes anything.
      if (thrown instanceof Refusal) return;
      throw thrown;
    }
    id = link.parent;
  }
}

function requireBudget({ notes }: Context, level: number): void {
  if (level !== cheapLevels || notes.changes.size <= maxEntryChanges) return;
  refuse("Busy", "too many deep paths were changed at once; try again");
}

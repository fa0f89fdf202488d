/** Determines the UFS metadata that the leader must load before proposing a command. */
import type { InodeId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { PointReader } from "../metastore/types.ts";
import { ancestorsOf, edgeOf, inodeOf, type UnloadedName } from "./core/queries.ts";
import { entriesOf, targetsOf } from "./command-table.ts";
import { hasPendingAttributes } from "./writeback/pending-attributes.ts";
import { inodeOfTarget } from "./core/targets.ts";

/**
 * Returns the directories to load before proposing `command`, which would otherwise fail with
 * `Stale`. `absent` lists names already known not to exist in the UFS.
 */
export function directoriesToLoad(
  reader: PointReader,
  command: Command,
  absent: readonly UnloadedName[] = [],
): readonly InodeId[] {
  const isAbsent = (directory: InodeId, name: string) =>
    absent.some((each) => each.directory === directory && each.name === name);
  const directories = new Set<InodeId>();
  for (const { parent, name, contents } of entriesOf(command)) {
    const needsChildren = contents === "listed";
    const isOpen = isUnloaded(reader, parent);
    if (!isOpen && !needsChildren) continue;
    const found = edgeOf(reader, parent, name);
    if (found === undefined && isOpen) {
      if (!isAbsent(parent, name)) directories.add(parent);
    } else if (found !== undefined && needsChildren && isUnloaded(reader, found.child)) {
      directories.add(found.child);
    }
  }
  return [...directories];
}

/**
 * Returns directories that `command` does not need loaded, but handles better if they are. A prefix
 * is pruned only if it is known to be empty, and nothing can be looked up in a renamed directory
 * until the rename is written back.
 */
export function directoriesWorthListing(reader: PointReader, command: Command): readonly InodeId[] {
  const directories: InodeId[] = [];
  for (const { parent, name, contents, prune } of entriesOf(command)) {
    const edge = contents === "moved" ? edgeOf(reader, parent, name) : undefined;
    const isInUse = edge?.kind === "directory" && inodeOf(reader, edge.child)!.childCount > 0;
    if (isInUse) directories.push(edge.child);
    for (const id of prune === true ? ancestorsOf(reader, parent) : []) {
      if (inodeOf(reader, id)?.isImplicit !== true) break;
      directories.push(id);
    }
  }
  return directories;
}

/**
 * Returns the names used by `command` that may exist in the UFS but are not in the metastore yet.
 * The leader can look these up instead of listing their whole directories.
 */
export function unknownNames(reader: PointReader, command: Command): readonly UnloadedName[] {
  return entriesOf(command)
    .filter(({ parent, name }) => isUnloaded(reader, parent) && !edgeOf(reader, parent, name))
    .map(({ parent, name }) => ({ directory: parent, name }));
}

/** Returns the inodes whose attributes must be loaded before the commands are proposed. */
export function pendingAttributesOf(reader: PointReader, commands: readonly Command[]): InodeId[] {
  const pending: InodeId[] = [];
  const add = (inode: InodeId | undefined) => {
    if (inode !== undefined && hasPendingAttributes(reader, inode)) pending.push(inode);
  };
  for (const command of commands) {
    for (const target of targetsOf(command)) {
      add(inodeOfTarget(target));
      if (typeof target !== "number") add(edgeOf(reader, target.parent, target.name)?.child);
    }
  }
  return pending;
}

function isUnloaded(reader: PointReader, directory: InodeId): boolean {
  const found = inodeOf(reader, directory);
  return found?.kind === "directory" && !found.loaded;
}

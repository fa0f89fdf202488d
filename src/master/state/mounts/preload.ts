/** Determines the UFS metadata that the leader must load before proposing a command. */
import type { InodeId } from "../../../lib/ids.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import { ancestorsOf, edgeOf, inodeOf, type UnloadedName } from "../core/queries.ts";

/**
 * A directory entry that must be loaded from the UFS before a command runs. With `needsChildren`, a
 * directory's contents must be loaded too.
 */
interface Dependency {
  readonly parent: InodeId;
  readonly name: string;
  readonly needsChildren: boolean;
}

function dependenciesOf(command: Command): readonly Dependency[] {
  if (
    command.kind === "create" ||
    command.kind === "createFile" ||
    command.kind === "link" ||
    command.kind === "putMarker" ||
    command.kind === "unlink"
  ) {
    return [{ ...command, needsChildren: false }];
  }
  if (command.kind === "deleteTree" || command.kind === "unmount" || command.kind === "publish")
    return [{ ...command, needsChildren: false }];
  if (command.kind === "rmdir" || command.kind === "mount")
    return [{ ...command, needsChildren: true }];
  if (command.kind === "recordLineage")
    return command.outputs.map((each) => ({ ...each, needsChildren: each.kind === "directory" }));
  if (command.kind !== "rename") return [];
  return [
    { parent: command.sourceParent, name: command.sourceName, needsChildren: false },
    // Replacing a directory requires it to be empty, so its entries must be loaded. An exchange has
    // no such requirement.
    {
      parent: command.targetParent,
      name: command.targetName,
      needsChildren: command.exchange !== true,
    },
  ];
}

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
  if (command.kind === "create" || command.kind === "createFile") {
    const { parent, name } = command;
    // Fast path: creates are frequent, and their parent is nearly always loaded.
    return isUnloaded(reader, parent) && !hasName(reader, command) && !isAbsent(parent, name)
      ? [parent]
      : none;
  }
  const directories = new Set<InodeId>();
  for (const { parent, name, needsChildren } of dependenciesOf(command)) {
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

const none: readonly InodeId[] = [];

/**
 * Returns directories that `command` does not need loaded, but handles better if they are. A prefix
 * is pruned only if it is known to be empty, and nothing can be looked up in a renamed directory
 * until the rename is written back.
 */
export function directoriesWorthListing(reader: PointReader, command: Command): readonly InodeId[] {
  if (command.kind === "rename") {
    const edge = edgeOf(reader, command.sourceParent, command.sourceName);
    const isInUse = edge?.kind === "directory" && inodeOf(reader, edge.child)!.childCount > 0;
    return isInUse ? [edge.child] : none;
  }
  const isRemoval = command.kind === "unlink" || command.kind === "rmdir";
  if (command.kind !== "unlinkConditionally" && !(isRemoval && command.prune === true)) return none;
  const prefixes: InodeId[] = [];
  for (const id of ancestorsOf(reader, command.parent)) {
    if (inodeOf(reader, id)?.isImplicit !== true) break;
    prefixes.push(id);
  }
  return prefixes;
}

/**
 * Returns the names used by `command` that may exist in the UFS but are not in the metastore yet.
 * The leader can look these up instead of listing their whole directories.
 */
export function unknownNames(reader: PointReader, command: Command): readonly UnloadedName[] {
  return dependenciesOf(command)
    .filter((entry) => isUnloaded(reader, entry.parent) && !hasName(reader, entry))
    .map(({ parent, name }) => ({ directory: parent, name }));
}

function isUnloaded(reader: PointReader, directory: InodeId): boolean {
  const found = inodeOf(reader, directory);
  return found?.kind === "directory" && !found.loaded;
}

function hasName(reader: PointReader, entry: { parent: InodeId; name: string }): boolean {
  return edgeOf(reader, entry.parent, entry.name) !== undefined;
}

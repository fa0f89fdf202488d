/**
 * Reserves the directory entries that have a conditional write in flight (conditional-writes.ts).
 * Clients cannot change such an entry or its file, and metadata syncs skip it.
 */
import { type Infer, list, name, optional, struct, unsigned } from "../../../lib/codec/schema.ts";
import type { InodeId, WritebackOpId } from "../../../lib/ids.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import { uploadCompletion } from "../../../rpc/protocol/multipart.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../core/context.ts";
import { conditionalWritesKey } from "../core/keys.ts";
import type { Link } from "../core/model.ts";
import { edgeOf } from "../core/queries.ts";

const conditionalWrite = struct({
  op: unsigned<WritebackOpId>(),
  parent: inodeId,
  name,
  /** The unnamed file that records the outcome. For an upload, it also has the new content. */
  file: inodeId,
  /** The file to replace or remove. */
  old: optional(inodeId),
  /** Bytes that the write will add to its directory's usage. */
  growthBytes: unsigned(),
  completes: optional(uploadCompletion),
});
export type ConditionalWrite = Infer<typeof conditionalWrite>;

/** `meta/conditionalWrites`: one element per queued operation with `isConditional`. */
export const conditionalWrites = list(conditionalWrite);

export function conditionalWritesOf(reader: PointReader): readonly ConditionalWrite[] {
  return reader.read(conditionalWrites, conditionalWritesKey) ?? [];
}

export function isReserved(reader: PointReader, { parent, name }: Link): boolean {
  return conditionalWritesOf(reader).some((each) => each.parent === parent && each.name === name);
}

export function hasReservedEntries(reader: PointReader, directory: InodeId): boolean {
  return conditionalWritesOf(reader).some(({ parent }) => parent === directory);
}

/** Commands that address a file without changing it. */
const harmless = new Set<Command["kind"]>(["retain", "release", "lock", "unlock", "endLockWait"]);

/**
 * Fails with `Locked` if a client's command would change a reserved entry, or the old or new file
 * of a conditional write. Clients retry.
 */
export function requireNoReservation({ state, session }: Context, command: Command): void {
  if (session === 0 || harmless.has(command.kind)) return;
  const writes = conditionalWritesOf(state);
  if (writes.length === 0) return;
  const links = linksChangedBy(state, command);
  const inodes = links.flatMap(({ parent, name }) => edgeOf(state, parent, name)?.child ?? []);
  if ("inode" in command && command.inode !== undefined) inodes.push(command.inode);
  if (
    links.some((link) => isReserved(state, link)) ||
    inodes.some((id) => writes.some(({ file, old }) => id === file || id === old))
  ) {
    refuse("Locked", "a conditional write of the file is waiting for the UFS");
  }
}

function linksChangedBy(reader: PointReader, command: Command): Link[] {
  if (command.kind === "rename") {
    return [
      { parent: command.sourceParent, name: command.sourceName },
      { parent: command.targetParent, name: command.targetName },
    ];
  }
  if (!("parent" in command && "name" in command)) return [];
  if (command.kind === "create" && command.unnamed === true) return [];
  let link: Link = command;
  for (const name of "below" in command ? (command.below ?? []) : []) {
    const parent = edgeOf(reader, link.parent, link.name)?.child;
    if (parent === undefined) break;
    link = { parent, name };
  }
  return [link];
}

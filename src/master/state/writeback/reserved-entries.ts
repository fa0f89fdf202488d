/**
 * Reserves the directory entries that have a conditional write in flight (conditional-writes.ts).
 * Clients cannot change such an entry or its file, and metadata syncs skip it.
 */
import { fieldSince } from "../../../lib/codec/additions.ts";
import { clientProperties } from "../../../lib/object-properties.ts";
import { type Infer, list, name, optional, struct, unsigned } from "../../../lib/codec/schema.ts";
import type { InodeId, WritebackOpId } from "../../../lib/ids.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import { uploadCompletion } from "../../../rpc/protocol/multipart.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { conditionalWritesKey } from "../core/keys.ts";
import type { Link } from "../core/model.ts";
import { edgeOf } from "../core/queries.ts";
import type { Entry, Target } from "../core/targets.ts";

const conditionalWrite = struct({
  op: unsigned<WritebackOpId>(),
  parent: inodeId,
  name,
  /** The unnamed file that records the outcome. For an upload, it also has the new content. 0 for a restore. */
  file: inodeId,
  /** The file to replace or remove. */
  old: optional(inodeId),
  /** Bytes that the write will add to its directory's usage. */
  growthBytes: unsigned(),
  completes: optional(uploadCompletion),
  /** For a directory's marker, whose directory is `old`. */
  properties: fieldSince(18, clientProperties),
  /** For a delete under a trash policy. `kept` is the directory to which the UFS moves the object, if any. */
  trash: fieldSince(18, struct({ uid: unsigned(), seconds: unsigned(), kept: optional(inodeId) })),
});
export type ConditionalWrite = Infer<typeof conditionalWrite>;

/** `meta/conditionalWrites`: one element per queued operation with `isConditional`. */
export const conditionalWrites = list(conditionalWrite);

export function conditionalWritesOf(reader: PointReader): readonly ConditionalWrite[] {
  return reader.read(conditionalWrites, conditionalWritesKey) ?? [];
}

/** Maximum conditional writes in flight. Every client command searches their list. */
export const maxConditionalWrites = 1024;
/** Restores stop earlier, and leave the rest to clients that wait. */
export const maxRestoredAtOnce = maxConditionalWrites / 2;

export function addReservation({ state }: Context, write: ConditionalWrite): void {
  state.write(conditionalWrites, conditionalWritesKey, [...conditionalWritesOf(state), write]);
}

/** Removes and returns the reservation of an operation. */
export function takeReservation({ state }: Context, op: WritebackOpId): ConditionalWrite {
  const writes = conditionalWritesOf(state);
  const others = writes.filter((each) => each.op !== op);
  state.write(conditionalWrites, conditionalWritesKey, others);
  return writes.find((each) => each.op === op)!;
}

export function isReserved(reader: PointReader, { parent, name }: Link): boolean {
  return conditionalWritesOf(reader).some((each) => each.parent === parent && each.name === name);
}

export function hasReservedEntries(reader: PointReader, directory: InodeId): boolean {
  return conditionalWritesOf(reader).some(({ parent }) => parent === directory);
}

/**
 * Fails with `Locked` if a client's command would change a reserved entry, or the old or new file
 * of a conditional write. Clients retry.
 */
export function requireNoReservation({ state }: Context, targets: readonly Target[]): void {
  const writes = conditionalWritesOf(state);
  if (writes.length === 0) return;
  const links = targets.flatMap((each) => (typeof each === "number" ? [] : linkOf(state, each)));
  const inodes = links.flatMap(({ parent, name }) => edgeOf(state, parent, name)?.child ?? []);
  inodes.push(...targets.filter((each) => typeof each === "number"));
  if (
    links.some((link) => isReserved(state, link)) ||
    inodes.some((id) => writes.some(({ file, old }) => id === file || id === old))
  ) {
    refuse("Locked", "a conditional write of the file is waiting for the UFS");
  }
}

/** Returns the link that a command changes, if any: the first on its path that may be missing. */
function linkOf(reader: PointReader, entry: Entry): Link[] {
  if (entry.unnamed === true) return [];
  let link: Link = entry;
  for (const name of entry.below ?? []) {
    const parent = edgeOf(reader, link.parent, link.name)?.child;
    if (parent === undefined) break;
    link = { parent, name };
  }
  return [link];
}

/** Point queries on block files: their holders, writers, readers and reservations. */
import type { InodeId, WorkerId, WriteId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import * as keys from "./keys.ts";
import { type BlockFile, blockFile, type Inode, storedId } from "./model.ts";
import { type Readings, readings, type Reservation, reservation } from "./records/sessions.ts";
import { sourceOf } from "./file-states.ts";
import { producerOf } from "./lineage-queries.ts";
import { inodeOf, workerOf } from "./queries.ts";

export function blockFileOf(
  reader: PointReader,
  inode: InodeId,
  writeId: WriteId,
): BlockFile | undefined {
  return reader.read(blockFile, keys.blockFileKey(inode, writeId));
}

/** Returns the inode under which a file's block files are stored. It is another one for a part. */
export function blockFileInodeOf({ id, multipart }: Inode): InodeId {
  return multipart?.kind === "part" ? multipart.file : id;
}

/** Returns the lease under which a block file is being written, if any. */
export function writerLeaseOf(
  reader: PointReader,
  { inode, writeId }: { inode: InodeId; writeId: WriteId },
  file = inodeOf(reader, inode),
): Inode["lease"] {
  const role = file?.multipart?.kind;
  if (file?.lease?.writeId === writeId) return role === "part" ? undefined : file.lease;
  const part =
    role === "whole" ? reader.read(storedId, keys.uploadLeaseKey(inode, writeId)) : undefined;
  return part === undefined ? undefined : inodeOf(reader, part as InodeId)!.lease;
}

/** Returns the versions of the file that must be kept because client sessions still read them. */
export function readingsOf(reader: PointReader, id: InodeId): Readings {
  return reader.read(readings, keys.readingKey(id)) ?? [];
}

/**
 * Returns the part of the file that is backed by its UFS object, if any. Bytes before `end` that no
 * extent covers are read from that object.
 */
export function visibleSource({
  content,
}: Inode): { readonly writeId: WriteId; readonly end: number } | undefined {
  switch (content.kind) {
    case "object":
      return { writeId: content.source.writeId, end: content.source.size };
    case "overlay":
      return { writeId: content.source.writeId, end: content.shown };
    case "spliced":
    case "cached":
      return undefined;
  }
}

/** Returns the write id by which the file's extents reference its UFS object. */
export function referencedSourceId(file: Pick<Inode, "content">): WriteId | undefined {
  const named = file.content.kind === "spliced" ? file.content.named : undefined;
  return named ?? sourceOf(file)?.writeId;
}

export function liveHoldersOf(reader: PointReader, record: BlockFile): WorkerId[] {
  return record.holders.filter((holder) => workerOf(reader, holder)?.state === "live");
}

/** Returns whether the worker is live and neither suspect nor draining. */
export function acceptsNewReplicas(reader: PointReader, id: WorkerId): boolean {
  const worker = workerOf(reader, id);
  return worker?.state === "live" && worker.isSuspect !== true && worker.draining !== true;
}

/**
 * Returns whether a block file is still needed, but is neither on a live worker nor in a temporary
 * (staging) object in the UFS. A loss is derived and never stored, so it ends when a holder
 * returns.
 */
export function isBlockFileLost(reader: PointReader, record: BlockFile): boolean {
  return (
    record.references > 0 &&
    record.staged === undefined &&
    liveHoldersOf(reader, record).length === 0
  );
}

/** Returns whether the worker must keep its replica of this unpersisted block file. */
export function isHolder(
  reader: PointReader,
  replica: { worker: WorkerId; inode: InodeId; writeId: WriteId },
): boolean {
  return (
    reader.get(keys.holderIndexKey(replica.worker, replica.inode, replica.writeId)) !== undefined
  );
}

/**
 * Classifies a worker's block file as `dirty`, `source` (cached UFS data), `writing` (still
 * being written) or `unknown` (unreferenced). An `unknown` block file may be deleted only if this
 * master has applied the log entry that issued its write id; otherwise it may simply be new.
 */
export function blockFileUse(
  reader: PointReader,
  blockFile: { inode: InodeId; writeId: WriteId },
): "dirty" | "source" | "writing" | "unknown" {
  if (blockFileOf(reader, blockFile.inode, blockFile.writeId) !== undefined) return "dirty";
  const owner = inodeOf(reader, blockFile.inode);
  if (owner === undefined) return isReserved(reader, blockFile) ? "writing" : "unknown";
  if (sourceOf(owner)?.writeId === blockFile.writeId) return "source";
  if (writerLeaseOf(reader, blockFile) !== undefined) return "writing";
  if (owner.compaction?.running?.writeId === blockFile.writeId) return "writing";
  if (owner.blockFileGc?.running === blockFile.writeId) return "writing";
  if (owner.lineage?.producer === undefined) return "unknown";
  const running = producerOf(reader, owner)?.running;
  return running?.epoch === blockFile.writeId ? "writing" : "unknown";
}

export function reservationOf(reader: PointReader, writeId: WriteId): Reservation | undefined {
  return reader.read(reservation, keys.reservationKey(writeId));
}

/**
 * Returns whether `inode` is a still unused id in the range that a client reserved under `writeId`.
 */
export function isReserved(reader: PointReader, id: { inode: InodeId; writeId: WriteId }): boolean {
  const found = reservationOf(reader, id.writeId);
  if (found === undefined) return false;
  const bit = id.inode - found.first;
  return (
    bit >= 0 && bit < found.used.length * 8 && (found.used[bit >> 3]! & (1 << (bit & 7))) === 0
  );
}

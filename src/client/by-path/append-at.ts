/**
 * Appends at a known offset. A stateless writer, such as an HTTP client, can thus send a file in
 * pieces, and retry a piece through any Weir client without appending it twice.
 *
 * Invariants
 * 1. Existing bytes are never overwritten.
 * 2. A file lock covers the size check and the write, so only one of two racing calls appends.
 */
import { randomUUID } from "node:crypto";
import { WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { endless } from "../../rpc/inode-rules/locks.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { FileHandle } from "../file-system.ts";
import type { InodeClient } from "../inode-client.ts";
import { flushDurably } from "./file-streams.ts";
import { writeThrough } from "./whole-files.ts";

export interface AppendAtOptions {
  readonly inode: InodeId;
  /** The size that the file must have, in bytes. */
  readonly offset: number;
  /** Continues an interrupted append: the file may already contain the first part of the data. */
  readonly resume: boolean;
  /**
   * How the append ends. `flush` makes the data visible and never waits for the UFS. The others
   * make the whole file durable.
   */
  readonly durability: "flush" | "close" | "fsync";
}

/**
 * Appends `source` and returns the file's new status.
 * @throws WeirError `VersionConflict` if another writer has changed the size; `NotFound` if the
 *   file was deleted or replaced; `Locked` while another call runs; errors of `FileHandle.write`
 */
export async function appendAt(
  inodes: InodeClient,
  source: AsyncIterable<Uint8Array>,
  options: AppendAtOptions,
): Promise<FileStatus> {
  const { inode, offset, resume, durability } = options;
  const handle = await inodes.open(inode, {
    read: resume,
    write: true,
    access: permission.write,
    append: true,
    named: true,
    durable: durability === "flush" ? "diskOnly" : true,
    skipsWriteThrough: true,
  });
  const range = { family: "flock", owner: randomUUID(), from: 0, to: endless } as const;
  let status: FileStatus;
  try {
    const { size } = await inodes.lock(inode, { ...range, isExclusive: true, process: 0 });
    if (resume ? size < offset : size !== offset) throw conflict(options);
    status = await writeMissing(handle, source, size, options).catch((error: unknown) => {
      throw error instanceof WeirError ? withOutcomeUnknown(error) : error;
    });
  } finally {
    // The data is already flushed, and a failed unlock is retried in the background.
    await inodes.unlock(inode, range).catch(() => undefined);
    await handle.close().catch(() => undefined);
  }
  // Earlier requests belong to the same stream, so their conflicts count too.
  return durability === "flush" ? status : writeThrough({ inodes }, status);
}

/**
 * Verifies that the bytes already in the file, up to offset `size`, match the start of `source`.
 * Then appends the rest of `source`.
 */
async function writeMissing(
  handle: FileHandle,
  source: AsyncIterable<Uint8Array>,
  size: number,
  options: AppendAtOptions,
): Promise<FileStatus> {
  let position = options.offset;
  for await (const chunk of source) {
    const known = chunk.subarray(0, Math.max(0, size - position));
    if (known.length > 0) {
      const stored = await handle.read(position, known.length);
      if (Buffer.compare(stored, known) !== 0) throw conflict(options);
    }
    if (known.length < chunk.length) await handle.write(undefined, chunk.subarray(known.length));
    position += chunk.length;
  }
  await (options.durability === "flush" ? handle.flush() : flushDurably(handle));
  // Check the size again. The file lock is advisory, so a writer that does not take it may have
  // changed the file.
  const { status } = handle;
  if (status.size !== position || status.nlink === 0) throw conflict(options);
  return status;
}

function conflict({ inode, offset }: AppendAtOptions): WeirError {
  return new WeirError(
    "VersionConflict",
    `Cannot append to inode ${inode} at offset ${offset}: another writer has changed the file`,
  );
}

/** Wire types for making unpersisted data durable, on worker disks or in the UFS. */
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { bulkWriteBytes } from "./bulk-writes.ts";
import type { FileStatus } from "./namespace.ts";

/** Whether a new replica must be on a disk tier, or may stay in memory if no disk has space. */
export const toDisk = word("preferred", "required");
export type ToDisk = Infer<typeof toDisk>;

/**
 * Returns whether the user chose not to persist the file, by writing it as MUST_CACHE. Job outputs
 * do not count, because they get that write type by default rather than by choice.
 */
export function isMemoryOnly(file: Pick<FileStatus, "writeType" | "lineageId">): boolean {
  return file.writeType === "MUST_CACHE" && file.lineageId === undefined;
}

/**
 * Returns whether a close must leave the file's data on a disk or in the UFS. Job outputs are written
 * as MUST_CACHE, and can be recomputed until they are persisted.
 */
export function isSyncedByClose(
  file: Pick<FileStatus, "writeType">,
  { riskPowerLoss }: { readonly riskPowerLoss: boolean },
): boolean {
  return !riskPowerLoss && file.writeType !== "MUST_CACHE";
}

/** From this size on, data that is certain to be synced is written straight to a disk tier. */
export const syncedToDiskBytes = 1024 ** 2;

/**
 * Returns whether a writer that has written `bytes` should bypass memory tiers, because an fsync
 * would copy everything again. MUST_CACHE files and job outputs are meant to stay in memory.
 */
export function prefersDisk(
  file: Pick<FileStatus, "writeType" | "lineageId">,
  bytes: number,
  { willSync }: { readonly willSync: boolean },
): boolean {
  if (file.writeType === "MUST_CACHE" || file.lineageId !== undefined) return false;
  return bytes >= (willSync ? syncedToDiskBytes : bulkWriteBytes);
}

export const flushProgress = struct({
  /** Queued write-back operations, and the size of the files that they upload. */
  operations: unsigned(),
  bytes: unsigned(),
  /** Whether counting stopped early, so that `bytes` is a lower bound. */
  more: boolean,
  /** Whether an operation is in flight. */
  isActive: boolean,
  error: optional(text),
  /** What the first operation with an error waits for, or else the first of all. */
  waitsFor: appended(text),
});
export type FlushProgress = Infer<typeof flushProgress>;

/** Progress in spilling a file to the UFS. `error` is that of the mount's latest failed spill. */
export const stagingProgress = struct({ isDone: boolean, error: optional(text) });
export type StagingProgress = Infer<typeof stagingProgress>;

const fileCount = struct({ files: unsigned(), bytes: unsigned(), examples: list(name) });

/** Files with data that only workers hold. */
export const dirtyFiles = struct({ unpersisted: fileCount, mustCache: fileCount });
export type DirtyFiles = Infer<typeof dirtyFiles>;

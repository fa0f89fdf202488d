/** The samples from which the leader tells who uses the cache, and for which files. */
import { openWord } from "../../../lib/codec/additions.ts";
import { float, type Infer, optional, struct, unsigned } from "../../../lib/codec/schema.ts";
import { inodeId, mountId } from "../ids.ts";

/** `missBytes` is as in `traffic`. `fetchRequests` includes those of loads. */
export const measures = ["readBytes", "writtenBytes", "missBytes", "fetchRequests"] as const;
export type Measure = (typeof measures)[number];

/** The use of a file, scaled up to stand for the files that were left out (lib/collections/sampling.ts). */
export const activitySample = struct({
  measure: openWord(...measures),
  /** Absent if the sender does not know whom it has worked for. */
  uid: optional(unsigned()),
  /** Absent if the sender knows only the inode. */
  mountId: optional(mountId),
  /** Absent in a data set, whose files the masters do not know. */
  inode: optional(inodeId),
  amount: float,
});
export type ActivitySample = Infer<typeof activitySample>;

export const maxReportedSamples = 512;

/** The bytes that a worker stores of a block file's inode, scaled like an `activitySample`. */
export const storedSample = struct({ inode: inodeId, bytes: float });
export type StoredSample = Infer<typeof storedSample>;

/** Fields that several client commands share. */
import { appended, boolean, struct, unsigned } from "../../../lib/codec/schema.ts";
import { inodeId as inode } from "../ids.ts";
import { timestamp } from "../namespace.ts";
import { observation } from "../conflicts.ts";

/**
 * The inode and version that a name must still refer to, or the command fails with
 * `VersionConflict`. Clients set it on commands that they queued under a directory lease, since the
 * lease may be lost, and the file replaced, before the command arrives.
 */
export const expectedFile = appended(struct({ inode, version: unsigned() }));

/** Also removes ancestor directories that become empty, if they are implicit (see `publish`). */
export const prune = appended(boolean);

/**
 * The time of a deferred change, which the client may already have shown to a program. The affected
 * inodes get this timestamp, unless it is `maxTimeGapMs` or more from the log entry's time.
 */
export const seenAt = appended(timestamp);

/** The UFS object that write-back may replace or delete, as returned by `observeNames`. */
export const observed = appended(observation);

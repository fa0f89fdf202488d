/** The client commands for a file's content, write leases and locks. */
import type { Position } from "../../../lib/ids.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import { appended, boolean, list, optional, unsigned, word } from "../../../lib/codec/schema.ts";
import { inodeId as inode, workerId, writeId } from "../ids.ts";
import { fileLock, lockRange, requestedLock } from "../../inode-rules/locks.ts";
import { extent } from "../types/layouts.ts";
import { timestamp } from "../namespace.ts";
import { returning } from "../command-result.ts";
import { seenAt } from "./client-fields.ts";

export const contentCommands = {
  /** Sets the size. Fails with `LeaseConflict` if another session holds the write lease. */
  truncate: returning(["status"], {
    inode,
    size: unsigned(),
    /** With size 0, marks the file as being rewritten, which delays write-back (see `endDraft`). */
    draft: appended(boolean),
    /**
     * With `draft`: the file's `movedIndex` as the caller knows it, or 0 for none. Fails with `Stale`
     * if a rollback has since taken the name from the inode.
     */
    movedIndex: appended(unsigned()),
    /** For fallocate(2): the added range counts as used space, not as a hole. Nothing is stored. */
    allocates: appended(boolean),
  }),
  /**
   * Punches a hole at [from, to), keeping the size. `Busy` means partly done: resend to continue.
   * `NotSupported` means that too much of the file is backed by a UFS object: write zeros instead.
   */
  punch: returning(["status"], { inode, from: unsigned(), to: unsigned() }),
  /** Acquires the write lease, or returns the one that this session already holds. */
  lease: returning(["status", "writeId"], {
    inode,
    /** The writer appends, so the leader first revalidates the file against the UFS. */
    append: appended(boolean),
  }),
  /**
   * Makes the data written under a lease visible as the file's next version. `extents` replace the
   * ranges that they overlap. `holders` are the workers that must keep the new data, which is in
   * the block file (inode, writeId), until this version is persisted.
   */
  commit: returning(["status", "writeId?"], {
    inode,
    writeId,
    baseVersion: unsigned(),
    size: unsigned(),
    extents: list(extent),
    holders: list(workerId),
    mtime: optional(timestamp),
    /** Releases the lease and, depending on the write type, queues write-back. */
    release: boolean,
    /**
     * The number of workers that should hold the unpersisted data. If `holders` lists fewer, the
     * leader creates more replicas.
     */
    wanted: appended(unsigned()),
    /** The time of the last write in `extents`. */
    seenAt,
    /**
     * Only records the block file as complete, and leaves the content and the lease as they are.
     * The block file can then spill to the UFS before a second commit makes it part of the file.
     */
    sealOnly: appended(boolean),
    /** Also completes the session's draft, as `endDraft` would. */
    endsDraft: appended(boolean),
    /**
     * Acquires the next lease unless somebody waits for it, and returns its id. Without `release`, it
     * replaces the present lease, and no write-back is queued.
     */
    leasesAgain: appended(boolean),
    /**
     * With `release`: a program has closed a descriptor of the file that it is overwriting. If the
     * session ends before the next write, the overwrite is complete instead of interrupted.
     */
    closes: fieldSince(18, boolean),
  }),
  releaseLease: returning(["status"], {
    inode,
    writeId,
    /** Skips write-back, because the writer acquires a new lease in the same request. */
    continues: appended(boolean),
  }),
  /**
   * Ends this session's unfinished create or overwrite of a file (a "draft"), if it began at
   * `version` or earlier. `complete` lets the new content be written back. The other outcomes
   * restore an overwritten file from the UFS; `interrupted` also saves the partial content under
   * another name.
   */
  endDraft: returning(["status"], {
    inode,
    version: unsigned(),
    outcome: word("complete", "interrupted", "discarded"),
  }),
  /**
   * Keeps the data of an old file version for a client that still has it open. The client sends
   * this when it learns that the file was overwritten, truncated or unlinked. Until then, only the
   * grace period `retiredGraceMs` prevents the data from being deleted.
   */
  retain: returning(["status"], { inode, version: unsigned() }),
  /**
   * Stops keeping a file's old or unlinked data for this session (see `retain` and `unlink`). With
   * `version`, releases only that version.
   */
  release: { inode, version: appended(unsigned()) },
  /** Queues an upload of the current version. Fails with `Busy` during an unfinished overwrite. */
  persist: returning(["status"], { inode }),
  /**
   * Acquires a flock(2) or fcntl(2) lock, replacing the owner's locks in that range. On conflict,
   * it fails with `Locked`. With `waits`, it queues the request instead, or fails with `Deadlock`.
   * It then also queues behind conflicting waiters, unless the owner has a lock on the file.
   * A queued request gets a `wait`, which the change feed reports when the wait ends.
   */
  lock: returning(["status", "wait?"], { inode, ...requestedLock, waits: boolean }),
  /** Unlocks a range. Unlocking the whole file also cancels the owner's waits on it. */
  unlock: { inode, ...lockRange },
  /**
   * Cancels a blocking lock request. `hasEnded` means that it was no longer waiting. A lock that
   * was already granted is not released.
   */
  endLockWait: returning(["hasEnded"], { inode, wait: unsigned<Position>() }),
  /**
   * Lets this session grant the file's locks itself, and makes `lock` fail with `Busy` meanwhile. Fails
   * with `Busy` if anybody waits, or unless the file's locks are this session's and equal `locks`. A
   * recall ends the `wait`.
   */
  delegateLocks: returning(["wait"], { inode, locks: list(fileLock) }),
  /** Asks the holder of the file's lock delegation, if any, to return it. */
  recallLocks: { inode },
  /** Ends this session's lock delegation, if it has one. `locks` then replace the file's locks. */
  returnLocks: returning(["isRecalled"], { inode, locks: list(fileLock) }),
  /**
   * Leaves the queue for a file's write lease, which a command that fails with `LeaseConflict`
   * joins. The leader sends it for a waiter that does not use its turn.
   */
  endLeaseWait: { inode, wait: unsigned<Position>() },
} as const;

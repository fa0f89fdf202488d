/**
 * Periodically persists files that stay open for writing. Write-back normally starts when a write
 * ends, which for a log may be days away.
 *
 * A UFS only accepts whole files, so the interval grows with the size: it is at least the upload
 * time at `bytesPerSecond`. A file that grows faster than that rate is assumed to be a bulk copy,
 * and is persisted only when the write ends. A copy on a busy machine is slower than that, so a file
 * that grows by `bulkWriteBytes` a minute waits for up to ten minutes.
 *
 * The timers are in the leader's memory and restart after a leader change.
 */
import type { InodeId } from "../../lib/ids.ts";
import { bulkWriteBytes } from "../../rpc/protocol/bulk-writes.ts";
import type { Inode } from "../state/core/model.ts";
import { isWithheld } from "../state/writeback/superseded.ts";
import { inodeOf } from "../state/core/queries.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import { leasedInodes } from "../reads/listings.ts";
import { uploadOpOf } from "../state/core/file-states.ts";

const scanIntervalMs = 10_000;
/** Minimum interval between write-backs of an open file. */
const minIntervalMs = 60_000;
const bulkIntervalMs = 600_000;
const bytesPerSecond = 16 * 1024 ** 2;
/** Approximate number of uploads to queue per log entry. A file needs one for each hard link. */
const linksPerEntry = 64;

/** A file that is being written. */
interface Written {
  /**
   * Start of the current write-back interval: when a scan first found the file open, or last found
   * an upload of it queued.
   */
  sinceMs: number;
  /** Earliest time of the next write-back. */
  dueMs: number;
  /** The size at the first scan, or when the file was last due. */
  size: number;
  /** The version for which write-back was last requested. */
  version?: number;
}

/** Runs until the leader term ends. */
export function persistOpenFiles(options: LeaderContext): Promise<void> {
  const { reader, propose, leaderTerm, clock } = options;
  let written = new Map<InodeId, Written>();

  const step = async () => {
    const still: typeof written = new Map();
    let due: { readonly inode: InodeId; readonly file: Written; readonly version: number }[] = [];
    let names = 0;
    const persistDue = async () => {
      const batch = due;
      due = [];
      names = 0;
      if (batch.length === 0) return;
      await propose(
        batch.map(({ inode }) => ({ kind: "persist", inode })),
        leaderTerm.signal,
      );
      // Restart the files' intervals only after the proposal has succeeded, so that the next scan
      // retries a failed proposal.
      for (const { file, version } of batch)
        Object.assign(file, { sinceMs: clock.monotonicMs(), version });
    };
    for await (const inode of leasedInodes(reader)) {
      const nowMs = clock.monotonicMs();
      const file = written.get(inode) ?? {
        sinceMs: nowMs,
        dueMs: nowMs + minIntervalMs,
        size: inodeOf(reader, inode)?.size ?? 0,
      };
      still.set(inode, file);
      if (nowMs < file.dueMs) continue;
      const node = inodeOf(reader, inode);
      if (node === undefined || !needsWriteback(node) || isWithheld(node)) continue;
      // A salvaged conflict copy stays unpersisted while it is open, although the UFS has its bytes.
      if (node.conflictIndex !== undefined && node.version === file.version) continue;
      if (uploadOpOf(node) !== undefined) file.sinceMs = nowMs;
      file.dueMs = file.sinceMs + intervalMs(node.size);
      if (nowMs < file.dueMs) continue;
      const isBulk = node.size - file.size >= bulkWriteBytes;
      file.size = node.size;
      if (isBulk && nowMs < file.sinceMs + bulkIntervalMs) {
        file.dueMs = nowMs + minIntervalMs;
        continue;
      }
      due.push({ inode, file, version: node.version });
      names += node.nlink;
      if (names >= linksPerEntry) await persistDue();
    }
    written = still;
    await persistDue();
  };
  return repeatWhileLeading(options, {
    operation: "Cannot persist files that remain open for writing",
    pauseMs: scanIntervalMs,
    step,
  });
}

/** Returns the write-back interval for an open file of this size. */
export function intervalMs(sizeBytes: number): number {
  return Math.max(minIntervalMs, Math.ceil((sizeBytes / bytesPerSecond) * 1000));
}

/** Whether the file has committed changes that should be written back. */
function needsWriteback({ writeType, version, persistedVersion, nlink, size }: Inode): boolean {
  return writeType !== "MUST_CACHE" && version !== persistedVersion && nlink > 0 && size > 0;
}

/**
 * Tracks whether a mount's UFS is out of space. While it is, deleted files are not kept for the usual
 * grace period (gc/early-reclaim.ts), and freed space ends the backoff of the uploads that wait for it.
 *
 * An overwrite needs space for both versions, because the old one must stay whole until it is
 * replaced. The leader loads the whole queue of a full mount, so that deletes pass the failing
 * uploads (see also early-deletes.ts).
 */
import { areSameRights } from "../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../metastore/types.ts";
import { inodeOf, linksOf, rightsOf } from "../state/core/queries.ts";
import { writebackOpOf } from "../state/core/op-queries.ts";
import { ufsPathOf, ufsPathOfLink } from "../state/mounts/ufs-paths.ts";
import { createsPrivateMarker } from "../state/writeback/markers.ts";
import type { MountQueue } from "./mount-queue.ts";
import type { PendingWriteback } from "./pending-op.ts";

/** Twice the longest backoff, so that an upload which does not fit has failed again by then. */
const forgetAfterMs = 120_000;
/** An upload that still does not fit fills the disk again, so steady deletes must not keep it running. */
const retryEveryMs = 5000;

/** All times are monotonic. */
export class UfsSpace {
  #fullAtMs: number | undefined;
  #isFreed = false;
  #retriedAtMs = -Infinity;

  get isFull(): boolean {
    return this.#fullAtMs !== undefined;
  }

  /** Records that an operation has failed with `NoSpace`, or has found the disk nearly full. */
  ranOut(nowMs: number): void {
    this.#fullAtMs = nowMs;
  }

  /** Records a successful operation. Small ones may fit where a large one does not. */
  succeeded(nowMs: number, { hasFreed }: { readonly hasFreed: boolean }): void {
    if (this.#fullAtMs === undefined) return;
    this.#isFreed ||= hasFreed;
    if (nowMs >= this.#fullAtMs + forgetAfterMs) this.#fullAtMs = undefined;
  }

  /** Returns true once for the space that was freed since the last time. */
  takeRetry(nowMs: number): boolean {
    if (!this.#isFreed || nowMs < this.#retriedAtMs + retryEveryMs) return false;
    this.#isFreed = false;
    this.#retriedAtMs = nowMs;
    return true;
  }
}

/**
 * Returns whether an upload or mkdir that does not fit should be queued again under its new path. After
 * `mv d e; rm e/old`, the delete that would make space follows the rename, which follows the upload to `d`.
 */
export function givesWay(
  reader: PointReader,
  { writeback, complete }: { readonly writeback: MountQueue; readonly complete: boolean },
  pending: PendingWriteback,
): boolean {
  // A commit marker that relies on the upload may not be loaded yet.
  if (pending.errorCode !== "NoSpace" || !complete) return false;
  const op = writebackOpOf(reader, pending.op.id);
  if (op === undefined || op.isConditional === true || op.precedesReplacement === true)
    return false;
  const { action } = op;
  if (action.kind !== "persist" && action.kind !== "mkdir") return false;
  const inode = inodeOf(reader, action.inode);
  if (inode === undefined) return false;
  const paths = linksOf(reader, inode.id).map((link) => ufsPathOfLink(reader, link));
  const reads = action.kind === "persist" ? action.reads : undefined;
  if (paths.includes(action.path) && (reads === undefined || reads === ufsPathOf(reader, inode)))
    return false;
  if (action.kind === "persist") return !writeback.markers.precedesCommitMarker(op);
  // An upload that passes the mkdir creates the directory itself, with the rights that it has now.
  return !createsPrivateMarker(reader, op) && areSameRights(action.rights, rightsOf(reader, inode));
}

/**
 * Finds the operations for which a commit marker must wait, and the markers that must give way to
 * their data. See invariant 5 in mount-queue.ts.
 */
import type { WritebackOpId } from "../../../lib/ids.ts";
import { treeOfCommitMarker } from "../../../lib/commit-markers.ts";
import { nameOf } from "../../state/conflicts/conflicts.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import { targetPathOf } from "../../state/writeback/base-versions.ts";
import { placeOf } from "../../state/writeback/places.ts";
import { PathOrder } from "../path-order.ts";
import type { PendingWriteback } from "../pending-op.ts";

/** The facts that the queue takes from the replicated state. */
export interface Namespace {
  /** Returns the path that an operation's file has after all queued renames. */
  readonly currentPathOf: (op: WritebackOp) => string | undefined;
  /** The same for the name that it writes, whichever file has that now. */
  readonly currentTargetOf: (op: WritebackOp) => string | undefined;
  readonly isDeferrable: (commitMarker: WritebackOp) => boolean;
}

/** The collections of the `MountQueue`, which alone changes them. */
interface LoadedOps {
  readonly pending: ReadonlyMap<WritebackOpId, PendingWriteback>;
  readonly order: PathOrder<WritebackOpId>;
  readonly failed: ReadonlySet<PendingWriteback>;
  readonly places: ReadonlyMap<WritebackOpId, WritebackOpId>;
}

export class CommitMarkers {
  readonly #commitMarkers = new Set<PendingWriteback>();
  readonly #namespace: Namespace;
  readonly #pending: LoadedOps["pending"];
  readonly #order: LoadedOps["order"];
  readonly #failed: LoadedOps["failed"];
  readonly #places: LoadedOps["places"];

  constructor(namespace: Namespace, { pending, order, failed, places }: LoadedOps) {
    this.#namespace = namespace;
    this.#pending = pending;
    this.#order = order;
    this.#failed = failed;
    this.#places = places;
  }

  get size(): number {
    return this.#commitMarkers.size;
  }

  add(commitMarker: PendingWriteback): void {
    this.#commitMarkers.add(commitMarker);
  }

  delete(pending: PendingWriteback): void {
    this.#commitMarkers.delete(pending);
  }

  /** Returns an operation for which a commit marker must wait, besides those on its own paths. */
  predecessorOf(commitMarker: WritebackOp): PendingWriteback | undefined {
    const [id] = this.predecessorsOf(commitMarker);
    return id && this.#pending.get(id);
  }

  /**
   * Yields the operations that hold up a commit marker. Failed ones come first.
   * `withCycles` includes later markers that may wait for this one.
   */
  *predecessorsOf(
    commitMarker: WritebackOp,
    { withCycles = false } = {},
  ): Generator<WritebackOpId> {
    const tree = treeOfCommitMarker(targetPathOf(commitMarker), commitMarker.markerDepth!);
    const place = placeOf(commitMarker);
    // A failed upload lets the rename of its directory pass, which may have moved it into the tree.
    for (const { op } of this.#failed) {
      if (!bringsData(op) || (this.#places.get(op.id) ?? op.id) >= place) continue;
      if (isIn(tree, targetPathOf(op)) || isIn(tree, this.#namespace.currentPathOf(op)))
        yield op.id;
    }
    for (const id of this.#order.below(tree, place)) {
      if (bringsData(this.#pending.get(id)!.op)) yield id;
    }
    // Markers wait only for those with earlier places, or for those that get their turn regardless.
    for (const { head } of this.#headsOfHeirs(commitMarker)) {
      if (withCycles || placeOf(head) < place || this.#advancesWithout(head, commitMarker))
        yield head.id;
    }
  }

  /** Returns whether `first`, or the next step toward it, can run while `commitMarker` waits. */
  #advancesWithout(first: WritebackOp, commitMarker: WritebackOp): boolean {
    const seen = new Set([commitMarker.id]);
    for (let op = first; op.markerDepth !== undefined && !this.commitMarkerGivesWay(op);) {
      if (seen.has(op.id)) return false;
      seen.add(op.id);
      const [id] = this.predecessorsOf(op, { withCycles: true });
      if (id === undefined) break;
      op = this.#pending.get(this.#order.headOf(id, Infinity)!)!.op;
    }
    return true;
  }

  /** Yields the next step toward each operation in a marker's tree that has inherited an earlier place. */
  *#headsOfHeirs(
    commitMarker: WritebackOp,
  ): Generator<{ head: WritebackOp; place: WritebackOpId }> {
    if (this.#places.size === 0) return;
    const own = placeOf(commitMarker);
    const { tree, treeNow } = this.#treesOf(commitMarker);
    for (const [id, place] of this.#places) {
      if (id < own || place >= own) continue;
      const { op } = this.#pending.get(id)!;
      const hasMovedAlong = treeNow !== tree && isIn(treeNow, this.#namespace.currentPathOf(op));
      if (
        id !== commitMarker.id &&
        bringsData(op) &&
        (hasMovedAlong || isIn(tree, targetPathOf(op)))
      )
        yield { head: this.#pending.get(this.#order.headOf(id, Infinity)!)!.op, place };
    }
  }

  /** Returns the path of a marker's tree at its turn, and after all queued renames. */
  #treesOf(commitMarker: WritebackOp): { tree: string; treeNow: string } {
    const [path, depth] = [targetPathOf(commitMarker), commitMarker.markerDepth!];
    const pathNow = this.#namespace.currentTargetOf(commitMarker) ?? path;
    return { tree: treeOfCommitMarker(path, depth), treeNow: treeOfCommitMarker(pathNow, depth) };
  }

  /**
   * Returns whether a commit marker must be queued again instead of being stored. A job writes d/f and
   * d/_SUCCESS, renames d, and rewrites f. The new upload follows the rename, which follows the marker.
   */
  commitMarkerGivesWay(op: WritebackOp): boolean {
    return this.placeBehindCommitMarker(op) !== undefined;
  }

  /** If a commit marker gives way, returns the place of the data that waits for it. */
  placeBehindCommitMarker(op: WritebackOp): WritebackOpId | undefined {
    if (op.markerDepth === undefined || this.#places.size === 0 || !this.#canGiveWay(op))
      return undefined;
    for (const { head, place } of this.#headsOfHeirs(op)) if (head.id === op.id) return place;
    return undefined;
  }

  #canGiveWay(commitMarker: WritebackOp): boolean {
    return this.isPlainCommitMarker(commitMarker) || this.#namespace.isDeferrable(commitMarker);
  }

  /**
   * Returns whether a commit marker gives way by a retry, and needs no `deferMarker`. Later operations
   * rely on a rename, and on the upload of a file that has another name by now.
   */
  isPlainCommitMarker(op: WritebackOp): boolean {
    const { action, markerDepth, isConditional, failed } = op;
    if (markerDepth === undefined || action.kind !== "persist" || !action.primary) return false;
    if (isConditional === true || failed !== undefined) return false;
    return nameOf(this.#namespace.currentPathOf(op) ?? "") === nameOf(action.path);
  }

  /** Returns whether a commit marker would lose sight of an upload that is queued again elsewhere. */
  precedesCommitMarker(upload: WritebackOp): boolean {
    for (const { op } of this.#commitMarkers) {
      if (op.id === upload.id || placeOf(op) < placeOf(upload)) continue;
      const { tree, treeNow } = this.#treesOf(op);
      if (!isIn(tree, targetPathOf(upload))) continue;
      const hasMoved = this.#namespace.currentTargetOf(op) !== targetPathOf(op);
      if (
        !isIn(treeNow, this.#namespace.currentPathOf(upload)) ||
        (hasMoved && !this.#canGiveWay(op))
      )
        return true;
    }
    return false;
  }
}

function isIn(tree: string, path: string | undefined): boolean {
  return tree === "" || path?.startsWith(`${tree}/`) === true;
}

/** Whether commit markers wait for an operation. A queued conditional write is not committed yet. */
function bringsData({ action: { kind }, isConditional }: WritebackOp): boolean {
  return (kind === "persist" || kind === "rename" || kind === "symlink") && isConditional !== true;
}

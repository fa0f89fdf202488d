/**
 * An in-memory index of the renames and directory deletions that have not reached the UFS yet. It
 * is used to find a file's current UFS path, and to avoid listing a UFS directory that is about to
 * move. Followers maintain it too, so a new leader need not scan the write-back queue.
 */
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { decode } from "../../lib/codec/schema.ts";
import type { StateEvent } from "../state/context/context.ts";
import { ufsMoveRange, writebackOpKey } from "../state/core/keys.ts";
import { storedId } from "../state/core/model.ts";
import { type WritebackOp, writebackOp } from "../state/core/records/writeback.ts";
import { mountsOf } from "../state/core/queries.ts";
import { isMove } from "../state/core/op-queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { keysOf } from "./listings.ts";
import { MoveIndex, type QueuedMoves } from "./move-index.ts";

const none = new MoveIndex();

export class PendingMoves {
  readonly #reader: StateReader;
  #moves = new Map<MountId, MoveIndex>();
  #ready: Promise<void> = Promise.resolve();

  /** Starts loading the pending moves from the metastore. */
  constructor(reader: StateReader) {
    this.#reader = reader;
    this.replaced();
  }

  /** Resolves when the initial load is complete. */
  get ready(): Promise<void> {
    return this.#ready;
  }

  /** Rebuilds the index after a snapshot replaced the state. */
  replaced(): void {
    this.#moves = new Map();
    this.#ready = this.#readAll();
    this.#ready.catch(() => undefined);
  }

  /** Returns a mount's moves. Do not keep the result across an `await`. */
  of(mount: MountId): QueuedMoves {
    return this.#moves.get(mount) ?? none;
  }

  /**
   * Returns a queued write-back operation that renames or deletes the directory `path` or one of
   * its ancestors. If there are several, a failed one is preferred.
   */
  moveOf(mount: MountId, path: string): WritebackOp | undefined {
    const moves = this.of(mount).affecting(path);
    return moves.find((op) => op.failed !== undefined) ?? moves[0];
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "writebackOpQueued" || event.kind === "writebackOpChanged") {
        this.#add(event.mount, event.op);
      }
      if (event.kind === "writebackOpDone") this.#moves.get(event.mount)?.delete(event.op);
      else if (event.kind === "unmounted") this.#moves.delete(event.mount);
    }
  }

  async #readAll(): Promise<void> {
    for (const { id, pendingOps } of mountsOf(this.#reader)) {
      if (pendingOps === 0) continue;
      for await (const [key, value] of keysOf(this.#reader, ufsMoveRange(id))) {
        this.#add(id, decode(storedId, value, key) as WritebackOpId);
      }
    }
  }

  #add(mount: MountId, id: WritebackOpId): void {
    const op = this.#reader.read(writebackOp, writebackOpKey(mount, id));
    if (op === undefined || !isMove(op)) return;
    const moves = this.#moves.get(mount);
    if (moves === undefined) this.#moves.set(mount, new MoveIndex([op]));
    else moves.set(op);
  }
}

/**
 * An in-memory index of the renames and directory deletions that have not reached the UFS yet. It
 * is used to find a file's current UFS path, and to avoid listing a UFS directory that is about to
 * move. Followers maintain it too, so a new leader need not scan the write-back queue.
 */
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { decode } from "../../lib/codec/schema.ts";
import type { StateEvent } from "../state/context/context.ts";
import { ufsMoveRange, writebackOpKey } from "../state/core/keys.ts";
import { storedId, type WritebackOp, writebackOp } from "../state/core/model.ts";
import { isMove, mountsOf, movesPath } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { keysOf } from "./listings.ts";

export class PendingMoves {
  readonly #reader: StateReader;
  #moves = new Map<MountId, Map<WritebackOpId, WritebackOp>>();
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

  /** Returns a mount's renames that have not reached the UFS yet, in the order they were queued. */
  renamesOf(mount: MountId): readonly WritebackOp[] {
    return [...(this.#moves.get(mount)?.values() ?? [])]
      .filter(({ action }) => action.kind === "rename")
      .sort((a, b) => a.id - b.id);
  }

  /**
   * Returns a queued write-back operation that renames or deletes the directory `path` or one of
   * its ancestors. If there are several, a failed one is preferred.
   */
  moveOf(mount: MountId, path: string): WritebackOp | undefined {
    let found: WritebackOp | undefined;
    for (const op of this.#moves.get(mount)?.values() ?? []) {
      if (!movesPath(op, path)) continue;
      if (op.failed !== undefined) return op;
      found ??= op;
    }
    return found;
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
    if (moves === undefined) this.#moves.set(mount, new Map([[id, op]]));
    else moves.set(id, op);
  }
}

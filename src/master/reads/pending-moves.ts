/**
 * Moves and removals that stores have not seen yet, by mount: with them it can be said where in a store lies what the
 * namespace shows elsewhere, and which directories cannot be listed now. Every master knows them all the time: reading
 * through what may be a long queue is nothing to begin a leader term with.
 */
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { decode } from "../../lib/codec/schema.ts";
import type { StateEvent } from "../state/core/context.ts";
import { ufsMoveRange, writebackOpKey } from "../state/core/keys.ts";
import { storedId, type WritebackOp, writebackOp } from "../state/core/model.ts";
import { isMove } from "../state/writeback/move-index.ts";
import { mountsOf, movesPath } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { keysOf } from "./listings.ts";

export class PendingMoves {
  readonly #reader: StateReader;
  #moves = new Map<MountId, Map<WritebackOpId, WritebackOp>>();
  #ready: Promise<void> = Promise.resolve();

  /** Begins to read those of the state. */
  constructor(reader: StateReader) {
    this.#reader = reader;
    this.replaced();
  }

  /** Resolves when those of the state at the start are known. */
  get ready(): Promise<void> {
    return this.#ready;
  }

  /** The state was replaced as a whole. */
  replaced(): void {
    this.#moves = new Map();
    this.#ready = this.#readAll();
    this.#ready.catch(() => undefined);
  }

  /** Renames of files and directories, in the order of their ids. */
  renamesOf(mount: MountId): readonly WritebackOp[] {
    const moves = this.#moves.get(mount);
    if (moves === undefined) return [];
    return [...moves.values()]
      .filter(({ action }) => action.kind === "rename")
      .sort((a, b) => a.id - b.id);
  }

  /** What is about to move or remove a directory at `path` below the mount, or one above it; one that was given up, if any was. */
  moveOf(mount: MountId, path: string): WritebackOp | undefined {
    let found: WritebackOp | undefined;
    for (const op of this.#moves.get(mount)?.values() ?? []) {
      if (!movesPath(op, path)) continue;
      if (op.failed !== undefined) return op;
      found ??= op;
    }
    return found;
  }

  /** Takes what an entry did. */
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

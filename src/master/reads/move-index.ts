/**
 * One mount's renames and directory deletions that have not reached the UFS yet, by path. Every
 * open and lookup asks about them, and a program that renames a whole data set queues a million. A
 * query therefore costs one step per component of its path, however long the queue is.
 */
import { addToSet, deleteFromSet } from "../../lib/collections/groups.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { WritebackOpId } from "../../lib/ids.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { movedPathsOf, pathInUfs, remainingPathsOf } from "../state/core/op-queries.ts";

/** The queries of a `MoveIndex`. Their results change as the queue does. */
export type QueuedMoves = Omit<MoveIndex, "set" | "delete">;

export class MoveIndex {
  readonly #ops = new Map<WritebackOpId, WritebackOp>();
  /** The renames onto each path, in the order of the queue. */
  readonly #byTarget = new Map<string, WritebackOp[]>();
  readonly #byDirectory = new Map<string, Set<WritebackOp>>();
  readonly #partial = new Set<WritebackOp>();

  constructor(ops: Iterable<WritebackOp> = []) {
    for (const op of ops) this.set(op);
  }

  get hasRenames(): boolean {
    return this.#byTarget.size > 0;
  }

  /** The renames of directories that have left some files at the old path, in order. */
  get partialRenames(): readonly WritebackOp[] {
    return [...this.#partial].sort(byId);
  }

  /** Returns the operations that rename or delete the directory `path` or an ancestor, in order. */
  affecting(path: string): readonly WritebackOp[] {
    if (this.#byDirectory.size === 0) return [];
    return prefixesOf(path)
      .flatMap((prefix) => [...(this.#byDirectory.get(prefix) ?? [])])
      .sort(byId);
  }

  /**
   * Returns, in order, the renames that have brought an entry to `path`. They are all that
   * `pathInUfs` needs. Only operations with an id below `before` count.
   */
  renamesTo(path: string, before = Infinity): readonly WritebackOp[] {
    const chain: WritebackOp[] = [];
    let at = path;
    for (let op = this.#lastOnto(at, before); op !== undefined; op = this.#lastOnto(at, op.id)) {
      chain.push(op);
      at = pathInUfs(at, [op]);
    }
    return chain.reverse();
  }

  /** Returns the last rename onto `path` or an ancestor whose id is below `before`. */
  #lastOnto(path: string, before: number): WritebackOp | undefined {
    if (!this.hasRenames) return undefined;
    let last: WritebackOp | undefined;
    for (const prefix of prefixesOf(path)) {
      const renames = this.#byTarget.get(prefix);
      const op = renames?.[countBefore(renames, before) - 1];
      if (op !== undefined && op.id > (last?.id ?? -1)) last = op;
    }
    return last;
  }

  /** Adds an operation, or replaces its earlier record. */
  set(op: WritebackOp): void {
    this.delete(op.id);
    this.#ops.set(op.id, op);
    for (const path of movedPathsOf(op)) addToSet(this.#byDirectory, path, op);
    if (op.action.kind !== "rename") return;
    if (remainingPathsOf(op) !== undefined) this.#partial.add(op);
    const renames = this.#byTarget.get(op.action.to) ?? [];
    renames.splice(countBefore(renames, op.id), 0, op);
    this.#byTarget.set(op.action.to, renames);
  }

  delete(id: WritebackOpId): void {
    const op = this.#ops.get(id);
    if (op === undefined) return;
    this.#ops.delete(id);
    this.#partial.delete(op);
    for (const path of movedPathsOf(op)) deleteFromSet(this.#byDirectory, path, op);
    if (op.action.kind !== "rename") return;
    const renames = this.#byTarget.get(op.action.to)!;
    renames.splice(countBefore(renames, id), 1);
    if (renames.length === 0) this.#byTarget.delete(op.action.to);
  }
}

function byId(a: WritebackOp, b: WritebackOp): number {
  return a.id - b.id;
}

function countBefore(ops: readonly WritebackOp[], id: number): number {
  return bisect(ops.length, (i) => ops[i]!.id < id);
}

/** Returns "a", "a/b" and "a/b/c" for "a/b/c". */
function prefixesOf(path: string): string[] {
  const prefixes: string[] = [];
  for (let end = path.indexOf("/"); end >= 0; end = path.indexOf("/", end + 1)) {
    prefixes.push(path.slice(0, end));
  }
  return [...prefixes, path];
}

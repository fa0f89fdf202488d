/**
 * Nested savepoints for the metastore's cached rows (cells), implemented as an undo log. The log is
 * cleared when the outermost savepoint ends.
 */
import type { Cell, Contents } from "./cell.ts";
import type { Generation } from "./generation.ts";

/** A cached row's state before a write. */
interface UndoRecord extends Contents {
  readonly cell: Cell;
  readonly generation: number;
}

export class Savepoints {
  /** Undo records in write order. */
  readonly #undo: UndoRecord[] = [];
  #openCount = 0;

  get areOpen(): boolean {
    return this.#openCount > 0;
  }

  /** Saves a cached row for rollback. Call it before each change while a savepoint is open. */
  remember(cell: Cell): void {
    const { schema, value, encoded, weight, generation } = cell;
    this.#undo.push({ cell, schema, value, encoded, weight, generation });
  }

  /**
   * Opens a savepoint. `active` is the current batch of changes, which must not be closed for
   * flushing until the savepoint is committed or rolled back.
   */
  open(active: Generation): { rollback(): void; commit(): void } {
    this.#openCount++;
    const mark = this.#undo.length;
    const { weight } = active;
    const cellCount = active.cells.length;
    return {
      commit: () => this.#end(),
      rollback: () => {
        for (const before of this.#undo.splice(mark).reverse()) {
          before.cell.restore(before);
          before.cell.generation = before.generation;
        }
        active.weight = weight;
        active.truncate(cellCount);
        this.#end();
      },
    };
  }

  #end(): void {
    this.#openCount--;
    if (this.#openCount === 0) this.#undo.length = 0;
  }
}

/**
 * Checks that the counters of each recursive (tree) operation match the directories and files that
 * are queued for it. Performs no I/O.
 */
import type { TreeOpId } from "../../lib/ids.ts";
import { firstIdOf } from "../state/core/keys.ts";
import * as treeOpModel from "../state/core/records/tree-ops.ts";
import { type CheckContext, recordOf } from "./check-context.ts";

/** Key prefixes of the tables keyed by tree operation id, in the order in which fsck reads them. */
export const treeOpTables = ["treeop/", "treedir/"] as const;

export class TreeOpRows {
  readonly #context: CheckContext;
  #id = 0 as TreeOpId;
  #operation: treeOpModel.TreeOp | undefined;
  #directories = 0;
  /**
   * Ids of the tree operations seen so far. The list stays small, because the state retains only a
   * bounded number of operations.
   */
  readonly #known: TreeOpId[] = [];

  constructor(context: CheckContext) {
    this.#context = context;
  }

  get greatestId(): number {
    return this.#id;
  }

  /** Checks the next row. `table` is an index into `treeOpTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    const id = firstIdOf(key) as TreeOpId;
    if (id !== this.#id) {
      this.end();
      this.#id = id;
    }
    if (table === 0) this.#known.push(id);
    if (table === 0) this.#operation = recordOf(this.#context, treeOpModel.treeOp, key, value);
    else {
      recordOf(this.#context, treeOpModel.treeDirectory, key, value);
      this.#directories++;
    }
  }

  /** Finishes the current operation after its last row. */
  end(): void {
    const treeOp = this.#operation;
    const directories = this.#directories;
    this.#operation = undefined;
    this.#directories = 0;
    if (treeOp === undefined) {
      if (directories > 0)
        this.#report(`does not exist, but has ${directories} directories`, "none");
      return;
    }
    if (treeOp.openDirectories !== directories) {
      this.#report(`records ${treeOp.openDirectories} directories`, `${directories}`);
    }
    const files = this.#context.tables.filesInTransit.get(this.#id) ?? 0;
    if (treeOp.pendingFiles !== files) {
      this.#report(`records ${treeOp.pendingFiles} pending files`, `${files}`);
    }
    // A running operation must have work left, and a finished one must have none. Cancelled
    // operations are not checked, because their directory rows are deleted gradually.
    const left = directories + files;
    if (treeOp.state !== "cancelled" && (treeOp.state === "running") !== left > 0) {
      this.#report(
        `is ${treeOp.state} and has ${directories} directories and ${files} files left`,
        "remaining work if and only if it is running",
      );
    }
  }

  /** Checks the list of operations after the last row. */
  endAll(): void {
    this.end();
    const { treeOps, filesInTransit } = this.#context.tables;
    if (treeOps.join() !== this.#known.join()) {
      const subject = "the list of data jobs";
      const is = `is ${treeOps.join(", ")}`;
      const wanted = this.#known.join(", ");
      this.#context.report({ check: "operations", subject, is, wanted });
    }
    for (const [id, files] of filesInTransit) {
      if (this.#known.includes(id)) continue;
      this.#id = id;
      this.#report(`does not exist, but has ${files} pending files`, "none");
    }
  }

  #report(is: string, wanted: string): void {
    const subject = `data job ${this.#id}`;
    this.#context.report({ check: "operations", subject, is, wanted });
  }
}

/**
 * Asserts that no write-back operation starts while an earlier one runs on the same path or on an
 * ancestor. It shares no state with path-order.ts, which decides the order.
 *
 * A later operation may be running, because a conflict can change the paths of an earlier one.
 */
import { assert } from "../../lib/assert.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";

export class RunningPaths {
  readonly #ops = new Map<string, WritebackOp>();
  readonly #paths = new Map<WritebackOp, readonly string[]>();

  add(op: WritebackOp, paths: readonly string[]): void {
    for (const path of paths) {
      for (let end = path.length; end > 0; end = path.lastIndexOf("/", end - 1)) {
        const { id } = this.#ops.get(path.slice(0, end)) ?? op;
        assert(id >= op.id, "a write-back operation overtakes an earlier one on its path");
      }
    }
    // While operations are stuck, those inside a directory may pass its chmod or touch
    // (`#detachAttributeChanges` in mount-queue.ts), so a running one claims no path.
    if (op.action.kind === "setAttributes") return;
    this.#paths.set(op, paths);
    for (const path of paths) this.#ops.set(path, op);
  }

  delete(op: WritebackOp): void {
    for (const path of this.#paths.get(op) ?? []) {
      if (this.#ops.get(path) === op) this.#ops.delete(path);
    }
    this.#paths.delete(op);
  }
}

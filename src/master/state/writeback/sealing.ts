/** Marks whether later changes may still be merged into a queued operation (see merging.ts). */
import type { Context } from "../context/context.ts";
import { writebackOpKey } from "../core/keys.ts";
import { type WritebackOp, writebackOp } from "../core/records/writeback.ts";

/** Ends merging into an operation. */
export function seal(context: Context, op: WritebackOp | undefined): void {
  if (op === undefined || (op.mergeable ?? op.takesAttributes) === undefined) return;
  setMergeable(context, op, undefined);
}

/** Unlike `putOp`, this does not make the leader restart the operation. */
export function setMergeable(
  { state }: Context,
  op: WritebackOp,
  mergeable: WritebackOp["mergeable"],
) {
  state.write(
    writebackOp,
    writebackOpKey(op.mountId, op.id),
    writebackOp.with(op, { mergeable, takesAttributes: undefined }),
  );
}

/**
 * Tracks names that queued write-back will remove from the UFS (tombstones) or add to it
 * (arrivals). Metadata loading skips these names until the UFS has caught up.
 *
 * Invariant: `tombstone/<directory>/<name>` and `arrival/<directory>/<name>` exist exactly while an
 * operation on the name is queued, and point to the latest one. Operations on the same name form a
 * doubly linked list, so any of them can be removed in constant time.
 */
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import type { Context } from "../context/context.ts";
import { arrivalKey, tombstoneKey, writebackOpKey } from "../core/keys.ts";
import { storedId } from "../core/model.ts";
import { type WritebackOp, writebackOp } from "../core/records/writeback.ts";

const roles = {
  tombstone: { keyOf: tombstoneKey, chain: "tombstoneChain" },
  arrival: { keyOf: arrivalKey, chain: "arrivalChain" },
} as const;
type Role = keyof typeof roles;
const roleNames = Object.keys(roles) as readonly Role[];

/**
 * Records the names that a newly queued operation will remove from and add to the UFS. Returns the
 * updated operation, which the caller must store.
 */
export function enterNames(context: Context, op: WritebackOp): WritebackOp {
  return enterName(context, enterName(context, op, "tombstone"), "arrival");
}

/** Records the name that an operation will remove from the UFS (`tombstone`) or add (`arrival`). */
export function enterName(context: Context, op: WritebackOp, role: Role): WritebackOp {
  const named = op[role];
  if (named === undefined) return op;
  const { keyOf, chain } = roles[role];
  const key = keyOf(named.directory, named.name);
  const before = context.state.read(storedId, key) as WritebackOpId | undefined;
  context.state.write(storedId, key, op.id);
  if (before === undefined) return op;
  relink(context, op.mountId, before, role, { after: op.id });
  return { ...op, [chain]: { before, after: undefined } };
}

/**
 * Undoes `enterNames` when an operation leaves the queue. A name stays marked as pending while
 * another queued operation affects it.
 */
export function leaveNames(context: Context, op: WritebackOp): void {
  for (const role of roleNames) leaveName(context, op, role);
}

/** Undoes `enterName`: removes the operation from the list of those pending on one name. */
export function leaveName(context: Context, op: WritebackOp, role: Role): void {
  const named = op[role];
  if (named === undefined) return;
  const { keyOf, chain } = roles[role];
  const { before, after } = op[chain] ?? {};
  if (before !== undefined) relink(context, op.mountId, before, role, { after });
  if (after !== undefined) relink(context, op.mountId, after, role, { before });
  const key = keyOf(named.directory, named.name);
  if (context.state.read(storedId, key) !== op.id) return;
  if (before === undefined) context.state.delete(key);
  else context.state.write(storedId, key, before);
}

/** Updates an operation's previous or next pointer in the list of operations on the same name. */
function relink(
  context: Context,
  mount: MountId,
  id: WritebackOpId,
  role: Role,
  neighbour: Partial<WritebackOp["arrivalChain"]>,
): void {
  const key = writebackOpKey(mount, id);
  const op = context.state.read(writebackOp, key)!;
  const { chain } = roles[role];
  const known = op[chain] ?? { before: undefined, after: undefined };
  context.state.write(writebackOp, key, { ...op, [chain]: { ...known, ...neighbour } });
}

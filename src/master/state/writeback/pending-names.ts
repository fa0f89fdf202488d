/**
 * Names that queued side effects take out of a store (tombstones) or bring into it (arrivals): loading leaves them alone until
 * the store is as the namespace says.
 *
 * Invariant: `tombstone/<directory>/<name>` and `arrival/<directory>/<name>` exist exactly as long as an operation with that
 * name is queued, and have the latest one. Where there are several they are a chain, so that whichever ends first, be it
 * discarded, the name stays for the others, and that costs the same however many there are.
 */
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import type { Context } from "../core/context.ts";
import { arrivalKey, tombstoneKey, writebackOpKey } from "../core/keys.ts";
import { storedId, type WritebackOp, writebackOp } from "../core/model.ts";

const roles = {
  tombstone: { keyOf: tombstoneKey, chain: "tombstoneChain" },
  arrival: { keyOf: arrivalKey, chain: "arrivalChain" },
} as const;
type Role = keyof typeof roles;
const roleNames = Object.keys(roles) as readonly Role[];

/** Notes the names of an operation that is about to be queued; returns it as it is to be written. */
export function enterNames(context: Context, op: WritebackOp): WritebackOp {
  return enterName(context, enterName(context, op, "tombstone"), "arrival");
}

/** As `enterNames`, for one of its names. */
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

/** Takes the names of an operation away that is queued no more, unless another one has them. */
export function leaveNames(context: Context, op: WritebackOp): void {
  for (const role of roleNames) leaveName(context, op, role);
}

/** As `leaveNames`, of one of its names. */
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

/** Tells an operation of another neighbour in the chain of a name. */
function relink(
  context: Context,
  mount: MountId,
  id: WritebackOpId,
  role: Role,
  neighbour: {
    readonly before?: WritebackOpId | undefined;
    readonly after?: WritebackOpId | undefined;
  },
): void {
  const key = writebackOpKey(mount, id);
  const op = context.state.read(writebackOp, key)!;
  const { chain } = roles[role];
  const known = op[chain] ?? { before: undefined, after: undefined };
  context.state.write(writebackOp, key, { ...op, [chain]: { ...known, ...neighbour } });
}

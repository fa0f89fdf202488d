/**
 * Names that queued side effects take out of a store (tombs) or bring into it (arrivals): loading leaves them alone until
 * the store is as the namespace says.
 *
 * Invariant: `tomb/<directory>/<name>` and `arrival/<directory>/<name>` exist exactly as long as an operation with that
 * name is queued, and have the latest one. Where there are several they are a chain, so that whichever ends first, be it
 * discarded, the name stays for the others, and that costs the same however many there are.
 */
import type { MountId, UfsOpId } from "../../../lib/ids.ts";
import type { Context } from "../core/context.ts";
import { arrivalKey, tombKey, ufsOpKey } from "../core/keys.ts";
import { storedId, type UfsOp, ufsOp } from "../core/model.ts";

const roles = {
  tomb: { keyOf: tombKey, chain: "tombChain" },
  arrival: { keyOf: arrivalKey, chain: "arrivalChain" },
} as const;
type Role = keyof typeof roles;
const roleNames = Object.keys(roles) as readonly Role[];

/** Notes the names of an operation that is about to be queued; returns it as it is to be written. */
export function enterNames(context: Context, op: UfsOp): UfsOp {
  return enterName(context, enterName(context, op, "tomb"), "arrival");
}

/** As `enterNames`, for one of its names. */
export function enterName(context: Context, op: UfsOp, role: Role): UfsOp {
  const named = op[role];
  if (named === undefined) return op;
  const { keyOf, chain } = roles[role];
  const key = keyOf(named.directory, named.name);
  const before = context.state.read(storedId, key) as UfsOpId | undefined;
  context.state.write(storedId, key, op.id);
  if (before === undefined) return op;
  relink(context, op.mountId, before, role, { after: op.id });
  return { ...op, [chain]: { before, after: undefined } };
}

/** Takes the names of an operation away that is queued no more, unless another one has them. */
export function leaveNames(context: Context, op: UfsOp): void {
  for (const role of roleNames) leaveName(context, op, role);
}

/** As `leaveNames`, of one of its names. */
export function leaveName(context: Context, op: UfsOp, role: Role): void {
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
  id: UfsOpId,
  role: Role,
  neighbour: { readonly before?: UfsOpId | undefined; readonly after?: UfsOpId | undefined },
): void {
  const key = ufsOpKey(mount, id);
  const op = context.state.read(ufsOp, key)!;
  const { chain } = roles[role];
  const known = op[chain] ?? { before: undefined, after: undefined };
  context.state.write(ufsOp, key, { ...op, [chain]: { ...known, ...neighbour } });
}

/**
 * Counts the leases on each directory, and links the leased directories to their ancestors. The
 * leases in a subtree can then be found without looking at any others.
 *
 * Invariants
 * 1. A directory has a node exactly if it or a descendant is leased. The node's `classes` are those
 *    of these leases, and it is in its parent's set for each of them.
 * 2. A node's `parent` follows the directory's link. It stays if the directory's inode is deleted.
 * 3. An ordinary user's lease has a mark on its directory and on every ancestor, whose `after` is
 *    at least the user's `recalledAt` and `heldSince` at the time of the grant. Marks stay until
 *    the tree has no leases of ordinary users. A user who has left the tree may thus be recalled
 *    once without need.
 */
import { type Infer, list, optional, struct, unsigned, word } from "../../../lib/codec/schema.ts";
import type { InodeId, Position } from "../../../lib/ids.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import { leasedBelowKey, leaseNodeKey, usersBelowKey } from "../core/keys.ts";
import { primaryLinkOf } from "../core/queries.ts";
import { RowSet, setRowOf } from "../core/row-set.ts";

/** `untrusted` leases are those of ordinary users, and `trusted` ones all others. */
export const leaseClasses = ["all", "trusted", "untrusted", "wide", "exclusive"] as const;
export const leaseClass = word(...leaseClasses);
export type LeaseClass = (typeof leaseClasses)[number];

/** Numbers of leases: of each class, and with an unanswered recall. */
export const leaseCounts = struct({
  all: unsigned(),
  trusted: unsigned(),
  untrusted: unsigned(),
  wide: unsigned(),
  exclusive: unsigned(),
  recalled: unsigned(),
});
export type LeaseCounts = Infer<typeof leaseCounts>;
export const noCounts: LeaseCounts = {
  all: 0,
  trusted: 0,
  untrusted: 0,
  wide: 0,
  exclusive: 0,
  recalled: 0,
};

/** The row `dirnode/<directory>`. */
export const leaseNode = struct({
  counts: leaseCounts,
  parent: optional(inodeId),
  classes: list(leaseClass),
});
type LeaseNode = Infer<typeof leaseNode>;

/** The rows `dirbelow/<directory><class>`: the subdirectories with such leases in their trees. */
export const leasedBelow = setRowOf(inodeId);
const below = new RowSet(leasedBelow, (id) => id);

const userMark = struct({ user: unsigned(), after: unsigned<Position>() });
type UserMark = Infer<typeof userMark>;

/** The rows `dirmark/<directory>`: the users who were granted a lease in its tree. */
export const usersBelow = setRowOf(userMark);
const marks = new RowSet(usersBelow, ({ user }) => user);

export function marksOn(reader: PointReader, directory: InodeId): UserMark[] {
  return [...marks.values(reader, usersBelowKey(directory))];
}

/** Marks a directory that has a node, and its ancestors. */
export function putMark(state: StateWriter, directory: InodeId, mark: UserMark): void {
  for (let id: InodeId | undefined = directory; id !== undefined;) {
    const key = usersBelowKey(id);
    if ((marks.get(state, key, mark.user)?.after ?? -1) >= mark.after) return;
    marks.put(state, key, mark.user, mark);
    id = state.read(leaseNode, leaseNodeKey(id))!.parent;
  }
}

export function countsOn(reader: PointReader, directory: InodeId): LeaseCounts {
  return reader.read(leaseNode, leaseNodeKey(directory))?.counts ?? noCounts;
}

export function hasLeasesIn(reader: PointReader, root: InodeId): boolean {
  return reader.read(leaseNode, leaseNodeKey(root)) !== undefined;
}

/** Yields the directories in a subtree that have leases of a class. */
export function* leasedIn(reader: PointReader, root: InodeId, which: LeaseClass) {
  const open: Iterator<InodeId, void>[] = [[root].values()];
  while (open.length > 0) {
    const next = open.at(-1)!.next();
    if (next.done === true) open.pop();
    else {
      if (countsOn(reader, next.value)[which] > 0) yield next.value;
      open.push(below.values(reader, leasedBelowKey(next.value, which)));
    }
  }
}

/** Stores a directory's counts, and updates those ancestors whose classes change. */
export function putCounts(state: StateWriter, directory: InodeId, counts: LeaseCounts): void {
  for (let id: InodeId | undefined = directory; id !== undefined;) {
    const at: InodeId = id;
    const old = state.read(leaseNode, leaseNodeKey(at));
    const node: LeaseNode = old ?? {
      counts: noCounts,
      classes: [],
      parent: primaryLinkOf(state, at)?.parent,
    };
    const own = at === directory ? counts : node.counts;
    const classes = leaseClasses.filter(
      (which) => own[which] > 0 || state.read(leasedBelow, leasedBelowKey(at, which)) !== undefined,
    );
    const changed = leaseClasses.filter(
      (which) => classes.includes(which) !== node.classes.includes(which),
    );
    if (at !== directory && changed.length === 0) return;
    if (changed.includes("untrusted"))
      for (const { user } of marksOn(state, at))
        marks.put(state, usersBelowKey(at), user, undefined);
    if (classes.length === 0) state.delete(leaseNodeKey(at));
    else state.write(leaseNode, leaseNodeKey(at), { counts: own, parent: node.parent, classes });
    id = changed.length === 0 ? undefined : node.parent;
    if (id === undefined) return;
    for (const which of changed)
      below.put(state, leasedBelowKey(id, which), at, classes.includes(which) ? at : undefined);
  }
}

/** Records that a directory has another parent, or none. */
export function moveLeaseNode(state: StateWriter, id: InodeId, to: InodeId | undefined): void {
  const node = state.read(leaseNode, leaseNodeKey(id));
  if (node === undefined) return;
  state.write(leaseNode, leaseNodeKey(id), { ...node, parent: to });
  for (const [parent, item] of [
    [node.parent, undefined],
    [to, id],
  ] as const) {
    if (parent === undefined) continue;
    for (const which of node.classes) below.put(state, leasedBelowKey(parent, which), id, item);
    putCounts(state, parent, countsOn(state, parent));
  }
  if (to !== undefined) for (const mark of marksOn(state, id)) putMark(state, to, mark);
}

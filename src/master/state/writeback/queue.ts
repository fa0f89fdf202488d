/**
 * Side effects on stores, queued in the state and executed by workers. Each is recorded with the path that it is about as
 * of the command that queued it; those of one mount that touch the same path are executed in the order of their ids.
 *
 * Invariants
 * 1. What a store may hold under a name is gone from the namespace only together with a queued operation that takes it
 *    out of the store, and a tombstone that keeps loading from bringing it back until then.
 * 2. A persist marks its inode with its id; only the latest counts (`isSuperseded`).
 * 3. A mount counts its queued operations, those given up included.
 * 4. A name that the store does not have yet for an inode that it has elsewhere (a rename, a further link), or has in the
 *    layer that the object is about to leave, has an arrival until the operation is done: what the store shows under it
 *    meanwhile does not tell how the inode is.
 * 5. An inode that lost its last name, and whose bytes may lie in the store alone, knows the operation that takes its
 *    object away (`removeOp`), or that the object lies aside (`aside`). It is removed from there when the inode is reaped.
 *
 * How operations end is in completion.ts.
 */
import type { InodeId, MountId, WritebackOpId } from "../../../lib/ids.ts";
import { exchangePath, unlinkedPath } from "../../../lib/reserved-names.ts";
import { setGroupId, setUserId } from "../../../rpc/posix/access.ts";
import { releaseName, sourceNameOf } from "./base-versions.ts";
import {
  type Context,
  patchInode,
  patchMount,
  patchUnseen,
  refuse,
  takeId,
} from "../core/context.ts";
import { writebackOpKey } from "../core/keys.ts";
import {
  type Inode,
  type Link,
  type WritebackOp,
  type WritebackOpAction,
  writebackOp,
} from "../core/model.ts";
import { isUnfinished } from "./superseded.ts";
import { addToMoveIndex, removeFromMoveIndex } from "./move-index.ts";
import { enterNames, leaveNames } from "./pending-names.ts";
import {
  firstLinkOf,
  inodeOf,
  linksOf,
  mountOf,
  nextId,
  ufsPathOf,
  ufsPathOfLink,
} from "../core/queries.ts";

/** Whether the store may hold something under the inode's name: it does, did, or will when its queue is executed. */
export function ufsMayHold(inode: Inode): boolean {
  if (inode.oldObject !== undefined || inode.draft?.kind === "overwrite") return true;
  if (inode.hasFurtherObjects === true) return true;
  return (
    inode.persistence !== "none" || inode.persistedVersion > 0 || inode.persistOp !== undefined
  );
}

/** Whether side effects on the mount make sense at all. */
export function isWritable(context: Context, mountId: MountId): boolean {
  const mount = mountOf(context.state, mountId);
  return mount !== undefined && !mount.readOnly;
}

interface Queued {
  readonly mountId: MountId;
  readonly action: WritebackOpAction;
  readonly directories: readonly InodeId[];
  readonly tombstone?: Link | undefined;
  readonly arrival?: Link;
  readonly moves?: boolean;
}

export function queue(context: Context, wanted: Queued): WritebackOpId {
  const id = takeId(context, "WritebackOp") as WritebackOpId;
  const { mountId, action, directories } = wanted;
  const tombstone =
    wanted.tombstone === undefined
      ? undefined
      : { directory: wanted.tombstone.parent, name: wanted.tombstone.name };
  const moves = wanted.moves ?? false;
  const arrival =
    wanted.arrival === undefined
      ? undefined
      : { directory: wanted.arrival.parent, name: wanted.arrival.name };
  const queuedMs = context.clusterTimeMs;
  const op = { id, mountId, action, directories, tombstone, moves, queuedMs, arrival };
  context.state.add(writebackOp, writebackOpKey(mountId, id), enterNames(context, op));
  addToMoveIndex(context, op);
  const pendingOps = mountOf(context.state, mountId)!.pendingOps + 1;
  patchMount(context, mountId, { pendingOps });
  // Listings above go on meanwhile, and a bucket may show no such directory any more before the end is told.
  const left = leftBy(op);
  if (left !== undefined) patchUnseen(context, left, { hasLostNames: true });
  context.notes.events.push({ kind: "writebackOpQueued", mount: mountId, op: id });
  return id;
}

/** The directory that has a name less in the store: by a removal, or by a move into another one. */
export function leftBy({
  action: { kind },
  tombstone,
  directories,
}: WritebackOp): InodeId | undefined {
  const isLess = kind === "delete" || (kind === "rename" && directories.length > 1);
  return isLess ? tombstone?.directory : undefined;
}

/**
 * Queues the removal of what the store has at `link` (path as of now). `file`: exactly its object. `emptyDirectory`: the
 * directory, unless the store has something in it that is not known here.
 */
export function queueDelete(
  context: Context,
  child: Inode,
  link: Link,
  of: "file" | "emptyDirectory",
): void {
  const path = ufsPathOfLink(context.state, link);
  if (path === undefined || !isWritable(context, child.mountId)) return;
  const isLast = of === "file" && isOnlyName(context, child, link);
  const inode = isLast && child.source !== undefined ? child.id : undefined;
  const op = queue(context, {
    mountId: child.mountId,
    action: { kind: "delete", path, of, inode },
    directories: [link.parent],
    tombstone: link,
    moves: child.kind === "directory",
  });
  if (inode !== undefined) patchUnseen(context, inode, { removeOp: op });
}

function isOnlyName(context: Context, inode: Inode, { parent, name }: Link): boolean {
  const [first, second] = linksOf(context.state, inode.id);
  return second === undefined && first?.parent === parent && first.name === name;
}

/** Queues the removal of the object that lies aside for an inode that is gone. */
export function queueForgetAside(context: Context, mountId: MountId, inode: InodeId): void {
  if (!isWritable(context, mountId)) return;
  queue(context, {
    mountId,
    action: { kind: "delete", path: unlinkedPath(inode), of: "file" },
    directories: [],
  });
}

/**
 * Queues the move of what the store has at `from` to `to` (paths as of now). `replaces`: the file whose only name `to`
 * was, and whose object goes with this.
 */
export function queueRename(
  context: Context,
  inode: Inode,
  { from, to, replaces }: { readonly from: Link; readonly to: Link; readonly replaces?: Inode },
): void {
  const source = ufsPathOfLink(context.state, from);
  const target = ufsPathOfLink(context.state, to);
  if (source === undefined || target === undefined || !isWritable(context, inode.mountId)) return;
  ensureParents(context, to.parent);
  const replaced = replaces?.source === undefined ? undefined : replaces.id;
  const op = queue(context, {
    mountId: inode.mountId,
    action: {
      kind: "rename",
      from: source,
      to: target,
      inode: inode.id,
      of: kindOfMove(inode),
      replaces: replaced,
    },
    directories: from.parent === to.parent ? [from.parent] : [from.parent, to.parent],
    tombstone: from,
    arrival: to,
    moves: inode.kind === "directory",
  });
  if (replaced !== undefined) {
    patchUnseen(context, replaced, { removeOp: op });
  }
  const upload =
    inode.persistOp &&
    context.state.read(writebackOp, writebackOpKey(inode.mountId, inode.persistOp));
  if (replaces !== undefined && upload?.precedesReplacement === true) {
    const replacements = [...(upload.replacements ?? []), op];
    context.state.write(writebackOp, writebackOpKey(inode.mountId, upload.id), {
      ...upload,
      replacements,
    });
  }
}

function kindOfMove({ kind }: Inode): "file" | "directory" {
  return kind === "directory" ? "directory" : "file";
}

/** What has a name, and which. */
interface Named {
  readonly inode: Inode;
  readonly link: Link;
}

/**
 * Queues that what the store has at two names changes places (paths as of now), the first of them by way of a name of
 * ours. Whatever ends between two of the moves, each object lies under one of the three names, and the rest of the queue
 * brings it on. Both names have arrivals until the store has under them what the namespace shows there.
 */
export function queueExchange(context: Context, first: Named, second: Named): void {
  const path = ufsPathOfLink(context.state, first.link);
  const other = ufsPathOfLink(context.state, second.link);
  const { mountId } = first.inode;
  if (path === undefined || other === undefined || !isWritable(context, mountId)) return;
  const between = exchangePath(path, nextId(context.state, "WritebackOp") as WritebackOpId);
  const move = ({ inode }: Named, from: string, to: string, overrides: Partial<Queued>) => {
    queue(context, {
      mountId,
      action: { kind: "rename", from, to, inode: inode.id, of: kindOfMove(inode) },
      directories: [first.link.parent, second.link.parent],
      moves: inode.kind === "directory",
      ...overrides,
    });
  };
  move(first, path, between, { directories: [first.link.parent] });
  move(second, other, path, {
    arrival: first.link,
    directories: [second.link.parent, first.link.parent],
  });
  move(first, between, other, { arrival: second.link });
}

/** Queues directories that the store does not have yet, top first, since it will hold something below. */
function ensureParents(context: Context, directory: InodeId): void {
  const inode = inodeOf(context.state, directory)!;
  if (inode.mountPoint || ufsMayHold(inode)) return;
  queueMake(context, inode);
}

/** Queues the making of a directory or a symbolic link that the store does not have. */
export function queueMake(context: Context, node: Inode): void {
  const link = firstLinkOf(context.state, node.id);
  if (link === undefined || !isWritable(context, node.mountId)) return;
  const path = ufsPathOfLink(context.state, link);
  if (path === undefined) return;
  ensureParents(context, link.parent);
  const { id: inode, mode, uid, gid } = node;
  const action: WritebackOpAction =
    node.kind === "directory"
      ? { kind: "mkdir", path, inode, mode, uid, gid }
      : { kind: "symlink", path, inode, target: node.target! };
  const op = queue(context, { mountId: node.mountId, action, directories: [link.parent] });
  patchInode(context, node.id, { persistence: "pending", persistOp: op });
}

/** Of one entry: so many are queued in some ten milliseconds. */
export const maxWritebackOps = 10_000;

/** A file may have a thousand names, and an entry a thousand commands: who asks for that waits for the next entry. */
function needSpace(context: Context, names: number): void {
  if (names < 2 || context.session === 0) return;
  if (context.notes.events.length + names <= maxWritebackOps) return;
  refuse("Busy", "too many changes of stores are asked for at once");
}

/**
 * Whether the leader is to end further leases with a later entry: each may queue a persist for a thousand names, and nobody is there
 * whom `needSpace` could refuse. Half of the room stays for clients.
 */
export function isEntryFull(context: Context): boolean {
  return context.notes.events.length >= maxWritebackOps / 2;
}

/** Queues the write of the file's present version under all its names. */
export function queuePersist(context: Context, inode: Inode): void {
  if (inode.pendingRestore !== undefined) return;
  const names = linksOf(context.state, inode.id);
  needSpace(context, names.length);
  forgetFailed(context, inode);
  if (names.length === 0 || !isWritable(context, inode.mountId)) return;
  for (const [i, link] of names.entries()) persistLink(context, inode, link, i === 0);
}

/** Queues the write of the file's present version under one name. */
function persistLink(context: Context, node: Inode, link: Link, primary: boolean): void {
  if (isUnfinished(node)) return;
  const path = ufsPathOfLink(context.state, link);
  if (path === undefined) return;
  ensureParents(context, link.parent);
  const { id: inode, version, size } = node;
  const reads = primary ? undefined : ufsPathOf(context.state, node);
  const op = queue(context, {
    mountId: node.mountId,
    action: { kind: "persist", path, inode, version, size, primary, reads },
    directories: [link.parent],
    ...(primary ? {} : { arrival: link }),
  });
  if (primary) patchInode(context, node.id, { persistence: "pending", persistOp: op });
  else patchUnseen(context, node.id, { hasFurtherObjects: true });
}

/** Queues what brings a further name into the store, of an inode that this has under another one. */
export function writeFurtherName(context: Context, inode: Inode, link: Link): void {
  if (inode.kind === "file") {
    persistLink(context, inode, link, false);
    return;
  }
  const path = ufsPathOfLink(context.state, link);
  if (inode.kind !== "symlink" || path === undefined) return;
  ensureParents(context, link.parent);
  const action = { kind: "symlink" as const, path, inode: inode.id, target: inode.target! };
  queue(context, { mountId: inode.mountId, action, directories: [link.parent], arrival: link });
}

/** Takes out the operation of an inode that was given up, and has become superseded with another one or with the inode. */
export function forgetFailed(context: Context, { mountId, persistOp }: Inode): void {
  if (persistOp === undefined) return;
  const op = context.state.read(writebackOp, writebackOpKey(mountId, persistOp));
  if (op?.failed !== undefined) takeOut(context, op);
}

/** Takes an operation out of the queue, with its tombstone and its arrival. */
export function takeOut(context: Context, op: WritebackOp): void {
  context.state.delete(writebackOpKey(op.mountId, op.id));
  removeFromMoveIndex(context, op);
  const pendingOps = mountOf(context.state, op.mountId)!.pendingOps - 1;
  patchMount(context, op.mountId, { pendingOps });
  leaveNames(context, op);
  if (op.tombstone !== undefined) releaseName(context, sourceNameOf(op));
  attributesEnded(context, op);
  context.notes.events.push({ kind: "writebackOpDone", mount: op.mountId, op: op.id });
}

/** Whether the store has the file's present version, or will have it when its queue is executed. */
function isPersistedOrQueued(context: Context, inode: Inode): boolean {
  if (inode.persistedVersion === inode.version) return true;
  if (inode.persistOp === undefined) return false;
  const op = context.state.read(writebackOp, writebackOpKey(inode.mountId, inode.persistOp));
  if (op?.action.kind !== "persist" || op.failed !== undefined) return false;
  return op.action.version === inode.version;
}

/** Queues the persist that the write type asks for, if the store does not have or get the present version. */
export function persistByWriteType(context: Context, id: InodeId): void {
  const inode = inodeOf(context.state, id)!;
  if (inode.writeType !== "MUST_CACHE" && inode.draft === undefined) persistFile(context, inode);
}

/** Queues the write of a file's present version, if the store does not have or get it. */
export function persistFile(context: Context, inode: Inode): void {
  if (inode.kind === "file" && !isPersistedOrQueued(context, inode)) queuePersist(context, inode);
}

/**
 * Queues attributes for what the store holds or will hold under the inode's names: each has an object of its own.
 */
export function queueAttributes(
  context: Context,
  inode: Inode,
  attributes: Pick<
    Extract<WritebackOpAction, { kind: "setAttributes" }>,
    "mode" | "uid" | "gid" | "mtime"
  >,
): void {
  if (!ufsMayHold(inode) || !isWritable(context, inode.mountId)) return;
  const [first, ...others] = linksOf(context.state, inode.id);
  needSpace(context, others.length + 1);
  const owner = ownerFor(inode, attributes.mode);
  const paths = [[ufsPathOf(context.state, inode), first] as const];
  for (const link of others) {
    paths.push([ufsPathOfLink(context.state, link), link]);
  }
  for (const [path, link] of paths) {
    if (path === undefined) continue;
    const op = queue(context, {
      mountId: inode.mountId,
      action: { kind: "setAttributes", path, inode: inode.id, ...attributes, ...owner },
      directories: link === undefined ? [] : [link.parent],
    });
    const isItsObject = link === first && inode.source !== undefined;
    if (isItsObject) patchUnseen(context, inode.id, { attributesOp: op });
  }
}

/**
 * Whose rights a mode gives to who runs the file: a store sets setuid and setgid only for the owner that is said with them. As of
 * the command, since by the time of the execution the file may be somebody else's.
 */
function ownerFor({ kind, uid, gid }: Inode, mode = 0): { uid?: number; gid?: number } {
  if (kind !== "file") return {};
  return {
    ...((mode & setUserId) === 0 ? {} : { uid }),
    ...((mode & setGroupId) === 0 ? {} : { gid }),
  };
}

/** From here on the store's object looks otherwise only if it is another one. */
export function attributesEnded(context: Context, { id, action }: WritebackOp): void {
  if (action.kind !== "setAttributes") return;
  if (inodeOf(context.state, action.inode)?.attributesOp !== id) return;
  patchUnseen(context, action.inode, { attributesOp: undefined });
}

/** Queues the way of a file's object to another layer of its union. False: no name leads to it, or its mount is read-only. */
export function queueMigration(
  context: Context,
  node: Inode,
  way: Pick<Extract<WritebackOpAction, { kind: "migrate" }>, "from" | "to" | "keep" | "treeOp">,
): boolean {
  const link = firstLinkOf(context.state, node.id);
  const path = ufsPathOf(context.state, node);
  if (link === undefined || path === undefined || !isWritable(context, node.mountId)) return false;
  const { from, to, keep, treeOp } = way;
  const { id: inode, version } = node;
  queue(context, {
    mountId: node.mountId,
    action: { kind: "migrate", path, inode, version, from, to, keep, treeOp },
    directories: [link.parent],
    // What a listing shows meanwhile is the same content, though its object looks otherwise.
    arrival: link,
  });
  return true;
}

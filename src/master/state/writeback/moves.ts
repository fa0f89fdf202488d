/** Queues the write-back of renames, exchanges and moves between layers. See queue.ts. */
import type { WritebackOpId } from "../../../lib/ids.ts";
import { exchangePath } from "../../../lib/reserved-names.ts";
import { takePlace } from "./places.ts";
import { type Context, transition } from "../context/context.ts";
import { writebackOpKey } from "../core/keys.ts";
import type { Inode, Link } from "../core/model.ts";
import { writebackOp, type WritebackOpAction } from "../core/records/writeback.ts";
import { mirrorsHost } from "./host-mirror.ts";
import { inodeOf, isPrimaryLink, nextId, primaryLinkOf } from "../core/queries.ts";
import { persistOpOf } from "../core/op-queries.ts";
import { ufsPathOf, ufsPathOfLink } from "../mounts/ufs-paths.ts";
import type { ClientProperties } from "../../../lib/object-properties.ts";
import { isWritable, wasNeverStored } from "./queue-rows.ts";
import { oldObjectIn, sourceOf } from "../core/file-states.ts";
import { type Queued, queue, ensureParents } from "./queue.ts";

/** Queues a UFS rename. `replaces` is the overwritten file, if `to` was its only link. */
export function queueRename(
  context: Context,
  inode: Inode,
  {
    from,
    to,
    replaces,
    replacedProperties,
  }: {
    readonly from: Link;
    readonly to: Link;
    readonly replaces?: Inode;
    readonly replacedProperties?: ClientProperties | undefined;
  },
): void {
  const source = ufsPathOfLink(context.state, from);
  const target = ufsPathOfLink(context.state, to);
  if (source === undefined || target === undefined || !isWritable(context, inode.mountId)) return;
  ensureParents(context, to.parent);
  const replaced = sourceOf(replaces) && replaces!.id;
  // Moving an alias changes the file's ctime, which other operations on its names compare and record.
  const mayBeAlias =
    inode.kind === "file" &&
    inode.nlink > 1 &&
    !isPrimaryLink(context.state, inode, from) &&
    mirrorsHost(context.state, inode.mountId);
  const primaryPath = mayBeAlias ? ufsPathOf(context.state, inode) : undefined;
  const op = queue(context, {
    mountId: inode.mountId,
    formerPaths: primaryPath === undefined ? undefined : [primaryPath],
    formerId: inode.kind === "file" ? takePlace(context, inode, target) : undefined,
    action: {
      kind: "rename",
      from: source,
      to: target,
      inode: inode.id,
      of: kindOfMove(inode),
      replaces: replaced,
      replacedProperties,
      ...awaitsUpload(context, inode),
    },
    directories: from.parent === to.parent ? [from.parent] : [from.parent, to.parent],
    tombstone: from,
    arrival: to,
    moves: inode.kind === "directory",
  });
  if (replaced !== undefined) {
    transition(context, replaced, { kind: "removalQueued", op });
  }
  const upload = persistOpOf(context.state, inode);
  if (replaces !== undefined && upload?.precedesReplacement === true) {
    const replacements = [...(upload.replacements ?? []), op];
    context.state.write(writebackOp, writebackOpKey(inode.mountId, upload.id), {
      ...upload,
      replacements,
    });
  }
}

/** Marks the rename of a file that has no object yet, and none to return to (overtaking.ts). */
function awaitsUpload({ state }: Context, { id }: Inode): { awaitsUpload?: true } {
  const file = inodeOf(state, id)!;
  const other = sourceOf(file) ?? oldObjectIn(file) ?? file.lineage?.producer;
  const isAwaited = file.kind === "file" && wasNeverStored(file) && other === undefined;
  return isAwaited ? { awaitsUpload: true } : {};
}

function kindOfMove({ kind }: Inode): "file" | "directory" {
  return kind === "directory" ? "directory" : "file";
}

/** An inode and one of its links. */
interface Entry {
  readonly inode: Inode;
  readonly link: Link;
}

/**
 * Queues a swap of two names (RENAME_EXCHANGE) as three UFS renames through a temporary name. After
 * a crash, each object is under one of the three names and the remaining renames finish the swap.
 * Metadata syncs skip both names until their new objects are in place.
 */
export function queueExchange(context: Context, first: Entry, second: Entry): void {
  const path = ufsPathOfLink(context.state, first.link);
  const other = ufsPathOfLink(context.state, second.link);
  const { mountId } = first.inode;
  if (path === undefined || other === undefined || !isWritable(context, mountId)) return;
  const between = exchangePath(path, nextId(context.state, "WritebackOp") as WritebackOpId);
  const move = ({ inode }: Entry, from: string, to: string, overrides: Partial<Queued>) => {
    queue(context, {
      mountId,
      action: {
        kind: "rename",
        from,
        to,
        inode: inode.id,
        of: kindOfMove(inode),
        ...awaitsUpload(context, inode),
      },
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

/**
 * Queues moving a file to another layer of its union mount. Returns false if the file is unlinked
 * or the mount is read-only.
 */
export function queueMigration(
  context: Context,
  node: Inode,
  migration: Pick<
    Extract<WritebackOpAction, { kind: "migrate" }>,
    "from" | "to" | "keep" | "treeOp"
  >,
): boolean {
  const link = primaryLinkOf(context.state, node.id);
  const path = ufsPathOf(context.state, node);
  if (link === undefined || path === undefined || !isWritable(context, node.mountId)) return false;
  const { from, to, keep, treeOp } = migration;
  const { id: inode, version } = node;
  queue(context, {
    mountId: node.mountId,
    action: { kind: "migrate", path, inode, version, from, to, keep, treeOp },
    directories: [link.parent],
    // Make syncs skip this name during the migration. The object's fingerprint changes, which a
    // sync would mistake for new content.
    arrival: link,
  });
  return true;
}

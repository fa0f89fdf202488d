/**
 * Write-back tells an object from a later one with the same bytes by its time, which a bucket gives
 * in whole seconds. A change must therefore not take effect during the second of its object.
 */
import { isObjectStoreUri } from "../../../lib/s3-limits.ts";
import { minus } from "../../../rpc/inode-rules/relatime.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context, StateEvent } from "../core/context.ts";
import { arrivalKey, writebackOpKey } from "../core/keys.ts";
import { type Inode, type Link, type Mount, writebackOp } from "../core/model.ts";
import { inodeOf, linksOf, mountOf } from "../core/queries.ts";
import { baseOf, putBase, sourceNameOf, targetNameOf } from "./base-versions.ts";
import type { InodeId } from "../../../lib/ids.ts";

/** Returns for how long a new object would still get this time, which is at most a second. */
export function ambiguityMs({ sec, nsec }: Timestamp, wallMs: number): number {
  // A fraction of a second comes from Weir's metadata, which another program's object lacks.
  const leftMs = nsec === 0 ? (sec + 1) * 1000 - wallMs : 0;
  return leftMs > 0 && leftMs <= 1000 ? leftMs : 0;
}

/** Returns the names in buckets whose objects an executed request has begun to change. */
export function changedNames(
  reader: PointReader,
  written: readonly InodeId[],
  events: readonly StateEvent[],
): Link[] {
  const names: Link[] = [];
  for (const event of events) {
    if (event.kind !== "writebackOpQueued" || !hasBucket(mountOf(reader, event.mount))) continue;
    const op = reader.read(writebackOp, writebackOpKey(event.mount, event.op));
    if (op === undefined || !["delete", "rename", "persist"].includes(op.action.kind)) continue;
    names.push(sourceNameOf(op), targetNameOf(op));
  }
  for (const id of written) {
    const file = inodeOf(reader, id);
    if (file && hasBucket(mountOf(reader, file.mountId))) names.push(...linksOf(reader, file.id));
  }
  return names;
}

/** Returns how long a request that changes `names` must be postponed, or 0. */
export function postponementMs(
  reader: PointReader,
  names: readonly Link[],
  now: Timestamp,
): number {
  for (const link of names) {
    const { object, uploads } = baseOf(reader, link);
    for (const version of [object, ...uploads]) {
      const leftMs = version === undefined ? 0 : ambiguityMs(version.mtime, wallMsOf(now));
      if (leftMs > 0) return leftMs;
    }
  }
  return 0;
}

/**
 * For a request that can wait no longer, stops expecting the current second at `names`. Write-back
 * then spares any object of that second, and reports a conflict.
 */
export function forgetRecentTimes(context: Context, names: readonly Link[], now: Timestamp): void {
  for (const link of names) {
    const base = baseOf(context.state, link);
    const { object } = base;
    if (object === undefined || ambiguityMs(object.mtime, wallMsOf(now)) === 0) continue;
    putBase(context, link, { ...base, object: { ...object, mtime: minus(object.mtime, 1) } });
  }
}

/** Returns when the first change of a file's content began that its bucket may still lack. */
export function firstChangeOf(reader: PointReader, file: Inode): Timestamp | undefined {
  const { changedAt, version, persistedVersion, lease, nlink } = file;
  // The holder of a lease may have writes that it has not committed yet.
  if (changedAt === undefined || version !== persistedVersion || lease) return changedAt;
  const isQueued = ({ parent, name }: Link) => reader.get(arrivalKey(parent, name)) !== undefined;
  return nlink > 1 && linksOf(reader, file.id).some(isQueued) ? changedAt : undefined;
}

/** Returns `Inode.changedAt` for a file whose content the command changes, or lets a client change. */
export function changedAtOf({ state, seenAt, wallTime }: Context, file: Inode) {
  if (!hasBucket(mountOf(state, file.mountId))) return undefined;
  return firstChangeOf(state, file) ?? seenAt ?? wallTime;
}

function wallMsOf({ sec, nsec }: Timestamp): number {
  return sec * 1000 + Math.floor(nsec / 1_000_000);
}

export function hasBucket(mount: Mount | undefined): boolean {
  return mount !== undefined && (mount.layers ?? [mount]).some(({ uri }) => isObjectStoreUri(uri));
}

/**
 * Finds and hides objects with bytes that their file no longer has, and that no queued upload will
 * replace: the file is still open, or is `MUST_CACHE`. writeback/exposed-drafts.ts decides when.
 */
import type { PointReader } from "../../metastore/types.ts";
import { type Context, transition } from "../context/context.ts";
import { arrivalKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { linksOf } from "../core/queries.ts";
import { persistOpOf, writebackOpOf } from "../core/op-queries.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { baseOf } from "./base-versions.ts";
import { ownerOnly } from "./private-objects.ts";
import { queue, requireEntryBudget } from "./queue.ts";
import { isWritable, ufsMayHave } from "./queue-rows.ts";
import { oldObjectIn, uploadOpOf } from "../core/file-states.ts";

/** Returns whether a file may have such an object, with rights for more than its owner. */
export function hasOutdatedObject(reader: PointReader, file: Inode): boolean {
  const { kind, version, persistedVersion, appends } = file;
  if (kind !== "file" || file.nlink === 0) return false;
  if (version === persistedVersion || !ufsMayHave(file)) return false;
  if (appends?.until === version && appends.base.version <= persistedVersion) return false;
  const upload = persistOpOf(reader, file)?.action;
  if (upload?.kind === "persist" ? upload.version === version : oldObjectIn(file)?.size === 0)
    return false;
  return !isHidden(reader, file);
}

/** Returns whether a file's objects are certain to be their owner's alone once the queue has run. */
export function isHidden(reader: PointReader, file: Inode): boolean {
  const { id, attributesOp } = file;
  if ((uploadOpOf(file) ?? 0) > (attributesOp ?? 0)) return false;
  if (attributesOp !== undefined) return writebackOpOf(reader, attributesOp)?.hides === true;
  return linksOf(reader, id).every((link) => {
    const { rights, uploads } = baseOf(reader, link);
    if (rights === undefined || (rights.mode & 0o77) !== 0 || uploads.length > 0) return false;
    return reader.get(arrivalKey(link.parent, link.name)) === undefined;
  });
}

/** Queues a chmod that leaves a file's objects to their owner. The next upload restores the rights. */
export function hideObjects(context: Context, { id: inode, mountId, mode, nlink }: Inode): void {
  if (!isWritable(context, mountId)) return;
  requireEntryBudget(context, nlink);
  for (const link of linksOf(context.state, inode)) {
    const path = ufsPathOfLink(context.state, link);
    if (path === undefined) continue;
    const op = queue(context, {
      mountId,
      action: { kind: "setAttributes", path, inode, rights: ownerOnly(mode) },
      directories: [link.parent],
      hides: true,
    });
    transition(context, inode, { kind: "attributesQueued", op });
  }
}

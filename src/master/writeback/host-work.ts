/** Completes the task of a write-back operation for a local UFS with hard links and `user` attributes. */
import { xattrBytesOf } from "../../rpc/inode-rules/xattr.ts";
import { isMirroredXattr, maxMirroredBytes } from "../../lib/mirrored-xattrs.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { xattrNames } from "../reads/listings.ts";
import { sourceOf } from "../state/core/file-states.ts";
import type { Inode } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { conflictOf, nameOf, siblingPath } from "../state/conflicts/conflicts.ts";
import { persistOpOf } from "../state/core/op-queries.ts";
import { inodeOf, primaryLinkOf, xattrOf } from "../state/core/queries.ts";
import { ufsPathOfLink } from "../state/mounts/ufs-paths.ts";
import { baseOf, sourceNameOf, targetPathOf } from "../state/writeback/base-versions.ts";
import {
  aliasedFileOf,
  isAliasBase,
  mayBeAliasBase,
  objectFingerprintOf,
} from "../state/writeback/host-links.ts";
import { mirrorsHost } from "../state/writeback/host-mirror.ts";
import { changesFromBase } from "../state/writeback/host-xattrs.ts";
import { type TaskContext, workOf, type WritebackWork } from "./task-builder.ts";

/** Like `workOf`. An alias needs no work, because the operation of the primary link changes it too. */
export async function completeWorkOf(
  context: TaskContext,
  op: WritebackOp,
  layoutOf: () => Promise<FileLayout | undefined>,
): Promise<WritebackWork | undefined> {
  const { reader } = context;
  if (!mirrorsHost(reader, op.mountId)) return workOf(context, op, layoutOf);
  const { action: queued } = op;
  const inode = queued.inode && inodeOf(reader, queued.inode);
  const base = baseOf(reader, sourceNameOf(op));
  // Of the attribute updates, only those of further links are ordered with another path.
  const isLinkUpdate = queued.kind === "setAttributes" && op.formerPaths !== undefined;
  const isLinkUpload = queued.kind === "persist" && !queued.primary;
  if (isLinkUpdate && inode && mayBeAliasBase(reader, inode, base)) return undefined;
  if (isLinkUpload && inode && isAliasBase(reader, inode, base)) return undefined;
  const names = inode?.xattrCount === undefined ? [] : await xattrNames(reader, inode.id);
  const work = await workOf(context, op, layoutOf);
  if (work === undefined) return undefined;
  let { action } = work;
  const linkTo = primaryObjectOf(reader, op);
  if (linkTo && (action.kind === "persist" || action.kind === "delete") && action.base)
    action = { ...action, base: { ...action.base, linkTo } };
  if ("base" in action && action.base)
    action = { ...action, base: withPrimary(reader, op, action.base) };
  if (action.kind === "rename" && action.targetBase)
    action = { ...action, targetBase: withPrimary(reader, op, action.targetBase) };
  const now = inode && inodeOf(reader, inode.id);
  return { ...work, action: now && !op.hides ? withXattrs(reader, action, now, names) : action };
}

/** Returns the object of which the further link that an operation writes or deletes can be an alias. */
function primaryObjectOf(reader: PointReader, op: WritebackOp): BaseVersion["linkTo"] {
  const { action, formerPaths: [path] = [] } = op;
  if (action.kind === "delete" && path !== undefined) {
    const file = aliasedFileOf(reader, op);
    return file && { path, ...versionOf(reader, file, objectFingerprintOf(file)!) };
  }
  if (action.kind !== "persist" || action.reads === undefined) return undefined;
  const file = inodeOf(reader, action.inode);
  const fingerprint = sourceOf(file)?.fingerprint;
  if (fingerprint === undefined || file!.persistedVersion < action.version) return undefined;
  return { path: action.reads, ...versionOf(reader, file!, fingerprint) };
}

/** Tells a worker where to look for the primary link, before it counts on that to keep an alias's bytes. */
function withPrimary(reader: PointReader, op: WritebackOp, base: BaseVersion): BaseVersion {
  if ((base.copyOf ?? base.linked) === undefined) return base;
  const { action, formerPaths = [] } = op;
  const file = base.inode && inodeOf(reader, base.inode);
  const link = file && primaryLinkOf(reader, file.id);
  const path = link && ufsPathOfLink(reader, link);
  const original = link && conflictOf(reader, link)?.path;
  // The UFS lags behind the namespace, and after a conflict the old file keeps the original name.
  const upload = file && persistOpOf(reader, file);
  const paths = [
    ...formerPaths,
    action.kind === "rename" ? action.from : action.kind === "persist" ? action.reads : undefined,
    path,
    upload && targetPathOf(upload),
    path && original && siblingPath(path, nameOf(original)),
  ].filter((each) => each !== undefined);
  const fingerprint = file && objectFingerprintOf(file);
  const version = file && fingerprint ? versionOf(reader, file, fingerprint) : undefined;
  const primary = { paths: [...new Set(paths)], fingerprint: base.linked, ...version };
  return { ...base, primary };
}

/** Adds the checksum that the base version of the file's primary link has for this fingerprint. */
function versionOf(reader: PointReader, file: Inode, fingerprint: string) {
  const link = primaryLinkOf(reader, file.id);
  const object = link && baseOf(reader, link).object;
  const isSame = object?.fingerprint === fingerprint && object.checksum !== undefined;
  return { fingerprint, ...(isSame && { checksum: object.checksum }) };
}

function withXattrs(
  reader: StateReader,
  action: UfsAction,
  inode: Inode,
  names: readonly string[],
): UfsAction {
  if (!("rights" in action) || (inode.xattrCount ?? inode.baseXattrs) === undefined) return action;
  let leftBytes = maxMirroredBytes;
  const own = names.filter(isMirroredXattr).flatMap((name) => {
    const value = xattrOf(reader, inode.id, name);
    if (value === undefined) return [];
    const fits = xattrBytesOf(name, value) <= leftBytes;
    if (fits) leftBytes -= xattrBytesOf(name, value);
    return { name, value: fits ? value : undefined };
  });
  // Only the inode's own entry has its base attributes. Any other gets all of them.
  const base = action.kind === "mkdir" ? undefined : action.base;
  const isOwn =
    inode.kind === "file"
      ? base?.inode === inode.id && base.copyOf === undefined
      : action.kind === "setAttributes";
  const changes = changesFromBase(inode, own);
  const xattrs = isOwn
    ? changes
    : [...changesFromBase({}, own), ...changes.filter(({ value }) => value === undefined)];
  if (xattrs.length === 0) return action;
  return { ...action, rights: { ...action.rights, xattrs } } as UfsAction;
}

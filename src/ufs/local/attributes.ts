/**
 * Sets the mode, owner and mtime of local files, as far as the process has permission.
 *
 * Invariant: a file gets setuid or setgid only if it has the requested user or group.
 */
import type { BigIntStats } from "node:fs";
import {
  chmod,
  chown,
  type FileHandle,
  lchown,
  lutimes,
  stat as statOf,
  utimes,
} from "node:fs/promises";
import { secondsOf, timestampOf } from "./stat.ts";
import type { UfsAttributes } from "../types.ts";
import { ignoring } from "../../lib/os/file-io.ts";

const [setUserId, setGroupId] = [0o4000, 0o2000];

/** Sets the owner before the mode, as chown clears setuid and setgid. Call after the last write. */
export async function applyToHandle(handle: FileHandle, attributes: UfsAttributes): Promise<void> {
  const stat = await handle.stat();
  const { uid, gid, mode, mtime } = attributes;
  let owner = stat;
  if (ownerDiffers(owner, attributes)) {
    await ignoreEperm(handle.chown(uid ?? stat.uid, gid ?? stat.gid));
    owner = await handle.stat();
  }
  if (mode !== undefined) await handle.chmod(safeMode(owner, { mode, uid, gid }));
  if (mtime !== undefined) await handle.utimes(stat.atimeMs / 1000, secondsOf(mtime));
}

export async function applyToPath(
  path: Buffer,
  stat: BigIntStats,
  attributes: UfsAttributes,
): Promise<void> {
  const { uid, gid, mode, mtime } = attributes;
  let owner = { uid: Number(stat.uid), gid: Number(stat.gid) };
  if (ownerDiffers(owner, attributes)) {
    await ignoreEperm(chown(path, uid ?? owner.uid, gid ?? owner.gid));
    owner = await statOf(path);
  }
  if (mode !== undefined) {
    await chmod(path, stat.isDirectory() ? mode : safeMode(owner, { mode, uid, gid }));
  }
  if (mtime !== undefined)
    await utimes(path, secondsOf(timestampOf(stat.atimeNs)), secondsOf(mtime));
}

/** A link has no mode of its own (symlink(7)). */
export async function applyToLink(
  path: Buffer,
  stat: BigIntStats,
  attributes: UfsAttributes,
): Promise<void> {
  const { uid, gid, mtime } = attributes;
  const owner = { uid: Number(stat.uid), gid: Number(stat.gid) };
  if (ownerDiffers(owner, attributes)) {
    await ignoreEperm(lchown(path, uid ?? owner.uid, gid ?? owner.gid));
  }
  if (mtime !== undefined)
    await lutimes(path, secondsOf(timestampOf(stat.atimeNs)), secondsOf(mtime));
}

function ownerDiffers(owner: { uid: number; gid: number }, { uid, gid }: UfsAttributes): boolean {
  return (uid ?? owner.uid) !== owner.uid || (gid ?? owner.gid) !== owner.gid;
}

/** Drops setuid and setgid if chown failed. Otherwise anyone could run code as the worker. */
function safeMode(
  owner: { uid: number; gid: number },
  { mode, uid, gid }: UfsAttributes & { readonly mode: number },
): number {
  return mode & ~(uid === owner.uid ? 0 : setUserId) & ~(gid === owner.gid ? 0 : setGroupId);
}

/** Ignores EPERM: only root can change owners, and the data matters more than its owner. */
async function ignoreEperm(change: Promise<void>): Promise<void> {
  await ignoring(change, "EPERM");
}

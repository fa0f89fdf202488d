/**
 * Changing mode, owner and mtime of local files, as far as the process may.
 *
 * Invariant: a file gets setuid or setgid only together with the user or group that it has in fact.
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

const [setUserId, setGroupId] = [0o4000, 0o2000];

/** Owner before mode: chown clears setuid and setgid. Time last: the others leave it alone, writing does not. */
export async function applyToHandle(handle: FileHandle, attributes: UfsAttributes): Promise<void> {
  const stat = await handle.stat();
  const { uid, gid, mode, mtime } = attributes;
  let owner = stat;
  if (ownerDiffers(owner, attributes)) {
    await whereAllowed(handle.chown(uid ?? stat.uid, gid ?? stat.gid));
    owner = await handle.stat();
  }
  if (mode !== undefined) await handle.chmod(modeUnder(owner, { mode, uid, gid }));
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
    await whereAllowed(chown(path, uid ?? owner.uid, gid ?? owner.gid));
    owner = await statOf(path);
  }
  if (mode !== undefined) {
    await chmod(path, stat.isDirectory() ? mode : modeUnder(owner, { mode, uid, gid }));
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
    await whereAllowed(lchown(path, uid ?? owner.uid, gid ?? owner.gid));
  }
  if (mtime !== undefined)
    await lutimes(path, secondsOf(timestampOf(stat.atimeNs)), secondsOf(mtime));
}

function ownerDiffers(owner: { uid: number; gid: number }, wanted: UfsAttributes): boolean {
  return (
    (wanted.uid !== undefined && wanted.uid !== owner.uid) ||
    (wanted.gid !== undefined && wanted.gid !== owner.gid)
  );
}

/** What a file that could not be given away keeps of a mode: else anybody could plant a program that runs as the worker. */
function modeUnder(
  owner: { uid: number; gid: number },
  { mode, uid, gid }: UfsAttributes & { readonly mode: number },
): number {
  return mode & ~(uid === owner.uid ? 0 : setUserId) & ~(gid === owner.gid ? 0 : setGroupId);
}

/** A service without root may not give files away: the data matters more than its owner. */
async function whereAllowed(change: Promise<void>): Promise<void> {
  await change.catch((thrown: unknown) => {
    if ((thrown as NodeJS.ErrnoException).code !== "EPERM") throw thrown;
  });
}

/**
 * Sets the mode, ACLs, owner, mtime and `user` attributes of local files, as far as the process has permission.
 *
 * Invariant: a file whose mode or owner was set here has neither setuid nor setgid.
 */
import type { BigIntStats, Stats } from "node:fs";
import { chmod, chown, type FileHandle, lchown, lutimes, utimes } from "node:fs/promises";
import { ignoring } from "../../lib/os/file-io.ts";
import { intendedOwnerName } from "../intended-owner.ts";
import type { UfsAttributes } from "../types.ts";
import { writeAcls } from "./acls.ts";
import { descriptorPath, hasDescriptorPaths, type OpenEntry, withEntry } from "./anchor.ts";
import { secondsOf, timestampOf } from "./stat.ts";
import { writeUserXattrs } from "./user-xattrs.ts";
import { setXattr } from "./xattr-calls.ts";
import { modeForOtherGroup } from "../permissions.ts";

const fileBits = 0o1777;
/**
 * Mode bits that may be set on a directory. Unlike on a file, setgid is safe here, because it only
 * selects the group of new files.
 */
const directoryBits = 0o3777;
/**
 * The mode of a new directory until it gets its attributes. Nobody has a use for a private sticky
 * directory, so a retry can tell this one from a directory that another program created.
 */
export const unfinishedDirectoryMode = 0o1700;

/**
 * Returns the mode that an entry gets in the UFS. A worker that is not root owns all that it
 * writes, and keeps the owner's permission to read and search, so that it can load the data again.
 */
export function storedMode(mode: number, { isDirectory }: { isDirectory: boolean }): number {
  const [allowed, needed] = isDirectory ? [directoryBits, 0o500] : [fileBits, 0o400];
  return (mode & allowed) | (process.geteuid?.() === 0 ? 0 : needed);
}

/** Sets the attributes of a new file. Call after the last write. */
export async function applyToHandle(handle: FileHandle, attributes: UfsAttributes): Promise<void> {
  const stat = await handle.stat();
  const { uid = stat.uid, gid = stat.gid, mode = 0o644, acls = {}, mtime } = attributes;
  const { hasOwner, hasGroup } = await setOwnerOrGroup((id) => handle.chown(id, gid), stat, {
    uid,
    gid,
  });
  const granted = hasGroup ? mode : modeForOtherGroup({ mode, acls });
  const file = { path: descriptorPath(handle.fd), isDirectory: false };
  if (!hasOwner) {
    // Setting an attribute needs write permission, which an inherited ACL may have removed.
    if ((stat.mode & 0o200) === 0) await handle.chmod(0o600);
    await setXattr(file.path, intendedOwnerName, Buffer.from(String(uid))).catch(() => undefined);
  }
  await writeUserXattrs(file.path, attributes.xattrs);
  await handle.chmod(await writeAcls(file, storedMode(granted, file), acls));
  if (mtime !== undefined) await handle.utimes(stat.atimeMs / 1000, secondsOf(mtime));
}

/**
 * Sets the attributes of the file at path `host` and returns its new status. `check` sees the old
 * status first, and may throw to prevent the change. The file is kept open, so that a concurrent
 * rename cannot redirect the change to another file.
 */
export function applyToEntry(
  host: Buffer,
  attributes: UfsAttributes,
  check: (stat: BigIntStats) => void,
): Promise<BigIntStats> {
  return withEntry(host, (entry) => applyToOpenEntry(entry, attributes, check));
}

/** Like `applyToEntry`, for a file that is open. `current` is its status, if that was just read. */
export async function applyToOpenEntry(
  { path, stat: statNow }: OpenEntry,
  attributes: UfsAttributes,
  check?: (stat: BigIntStats) => void,
  current?: BigIntStats,
): Promise<BigIntStats> {
  // Using the /proc/self/fd path is safe even for a symbolic link: it resolves to the link itself,
  // so the link's target is never changed.
  const [setOwner, setTimes] = hasDescriptorPaths ? [chown, utimes] : [lchown, lutimes];
  const stat = current ?? (await statNow());
  check?.(stat);
  const { uid = Number(stat.uid), gid = Number(stat.gid), mode, acls, mtime } = attributes;
  const bits = stat.isDirectory() ? directoryBits : fileBits;
  if (!stat.isSymbolicLink()) await writeUserXattrs(path, attributes.xattrs);
  let lacksGroup = false;
  if (uid !== Number(stat.uid) || gid !== Number(stat.gid)) {
    // Clear setuid and setgid before changing the owner, because chown(2) does not clear them in
    // every case or on every file system.
    const before = Number(stat.mode) & 0o7777;
    if ((before & bits) !== before) await ignoreEperm(chmod(path, before & bits));
    const set = await setOwnerOrGroup((id) => setOwner(path, id, gid), stat, { uid, gid });
    lacksGroup = !set.hasGroup;
  }
  const setModeAndTime = async () => {
    if (mode !== undefined && !stat.isSymbolicLink()) {
      const file = { path, isDirectory: stat.isDirectory() };
      const stored = storedMode(lacksGroup ? modeForOtherGroup({ mode, acls }) : mode, file);
      await chmod(path, acls === undefined ? stored : await writeAcls(file, stored, acls));
    }
    if (mtime === undefined) return;
    await setTimes(path, secondsOf(timestampOf(stat.atimeNs)), secondsOf(mtime));
  };
  // Ignore EPERM for a directory: on a shared file system it is often writable but owned by
  // another user. Failing here would block the write-back of everything below it. A chgrp
  // repeats the mode, which must not make it fail on another user's file.
  const isChgrp = lacksGroup && mtime === undefined && mode === Number(stat.mode & 0o7777n);
  await (stat.isDirectory() || isChgrp ? ignoreEperm(setModeAndTime()) : setModeAndTime());
  return statNow();
}

/** Calls chown(2) if needed, and again for the group alone if that is refused. */
async function setOwnerOrGroup(
  change: (uid: number) => Promise<void>,
  stat: Stats | BigIntStats,
  { uid, gid }: { readonly uid: number; readonly gid: number },
): Promise<{ readonly hasOwner: boolean; readonly hasGroup: boolean }> {
  const attempt = (id: number) =>
    ignoring(
      change(id).then(() => true),
      "EPERM",
    );
  const [hasOwner, hasGroup] = [uid === Number(stat.uid), gid === Number(stat.gid)];
  if ((hasOwner && hasGroup) || (await attempt(uid))) return { hasOwner: true, hasGroup: true };
  return { hasOwner, hasGroup: hasGroup || (await attempt(-1)) === true };
}

/** Ignores EPERM, because the data matters more than attributes that this user may not set. */
async function ignoreEperm(change: Promise<void>): Promise<void> {
  await ignoring(change, "EPERM");
}

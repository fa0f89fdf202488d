/**
 * A provisioned volume inside Weir: a user, and the directory PARENT/NAME with the quota. Pods see
 * only its subdirectory `data`, so no `chmod` of theirs opens the volume to other users.
 *
 * Invariants
 * 1. Only administrators can change where a volume's path leads, and it has no symbolic links.
 * 2. A directory is changed or deleted only if it has both the volume's name and its unique uid.
 * 3. Every function can be repeated after an interruption.
 */
import { randomInt } from "node:crypto";
import type { WeirClient } from "../../../client/client.ts";
import { splitPath } from "../../../client/path-names.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { User, UserInfo } from "../../../rpc/protocol/users.ts";
import { isSameUser } from "../volume-secret.ts";

export const contentName = "data";
/** Above the default ranges of SSSD and of subordinate ids, and below 2^31. */
const uids = { from: 2_100_000_000, to: 2_147_000_000 };
const minInodes = 1024;

export interface VolumeDirectory {
  /** The path of the directory that contains the volumes of a class. */
  readonly parent: string;
  /** The name of the PersistentVolume, and of its directory, user and Secret. */
  readonly name: string;
  readonly uid: number;
  readonly bytesPerInode: number;
}

const pathOf = ({ parent, name }: VolumeDirectory) => `${parent}/${name}`;
const refused = (path: string, reason: string) =>
  new WeirError("NotPermitted", `Cannot use "${path}" for volumes: ${reason}`);

/** Returns an id that no user has as a uid or as a group. */
export async function unusedUid(client: WeirClient): Promise<number> {
  const users = await client.users.list();
  const used = new Set(users.flatMap(({ uid, gid, groups }) => [uid, gid, ...groups]));
  for (;;) {
    const uid = randomInt(uids.from, uids.to);
    if (!used.has(uid)) return uid;
  }
}

/**
 * Creates the directory of a class, and checks that its volumes would be private and usable.
 * @throws WeirError `NotPermitted`
 */
export async function prepareParent(client: WeirClient, parent: string): Promise<void> {
  const root = await client.stat("/");
  const check = (path: string, { kind, uid, gid, mode, hasAcl }: FileStatus) => {
    if (kind !== "directory") throw refused(path, `it is a ${kind}`);
    // On a root volume, kubelet lets the servers' group write to "/".
    const writers = gid === root.gid && hasAcl !== true ? 0o002 : 0o022;
    const isOpen = (mode & writers) !== 0 && (mode & 0o1000) === 0;
    if (!isOpen && (uid === 0 || uid === root.uid) && (mode & 0o001) !== 0) return;
    const hint = `weir fs chown 0 ${path}; weir fs chmod 755 ${path}`;
    throw refused(path, `all users must be able to enter it, and none to change it. Hint: ${hint}`);
  };
  check("/", root);
  let [path, status] = ["", root];
  for (const name of splitPath(parent)) {
    path += `/${name}`;
    status = await ensureChild(client, status, name, { uid: 0, gid: 0, mode: 0o711 });
    check(path, status);
  }
  if ((await client.policies.get(parent)).effective.policy.owner !== undefined) {
    throw refused(parent, "an owner policy applies to it. Hint: choose another directory");
  }
}

async function ensureChild(
  { inodes }: WeirClient,
  { inode }: FileStatus,
  name: string,
  rights: { uid: number; gid: number; mode: number },
): Promise<FileStatus> {
  return (
    (await inodes.lookup(inode, name).catch(undefinedOn("NotFound"))) ??
    (await inodes.mkdir(inode, name, rights).catch(undefinedOn("AlreadyExists"))) ??
    (await inodes.lookup(inode, name))
  );
}

/** @throws WeirError `NotFound`; `NotPermitted` if something else is in the volume's place */
async function requireDirectory(client: WeirClient, volume: VolumeDirectory): Promise<FileStatus> {
  const status = await client.stat(pathOf(volume));
  if (status.kind === "directory" && status.uid === volume.uid) return status;
  const reason = `it is not a directory of the volume's uid ${volume.uid}`;
  throw refused(pathOf(volume), `${reason}. Hint: move it away, or restore its owner`);
}

/** Creates the volume's directories. @throws WeirError `NotPermitted` */
export async function createDirectory(client: WeirClient, volume: VolumeDirectory): Promise<void> {
  const { parent, name, uid } = volume;
  await prepareParent(client, parent);
  await ensureChild(client, await client.stat(parent), name, { uid, gid: uid, mode: 0o700 });
  const directory = await requireDirectory(client, volume);
  // kubelet makes a root volume setgid, which would give the servers' group all files of the volume.
  if (directory.gid !== uid) {
    await client.inodes.setAttributes(directory.inode, { gid: uid, mode: 0o700 });
  }
  await ensureChild(client, directory, contentName, { uid, gid: uid, mode: 0o755 });
}

/**
 * Limits the volume's bytes, and in proportion its inodes, because empty files cost the masters
 * space too.
 * @throws WeirError `NotFound`, `NotPermitted`
 */
export async function ensureQuota(
  client: WeirClient,
  volume: VolumeDirectory,
  bytes: number,
): Promise<void> {
  await requireDirectory(client, volume);
  const inodes = Math.max(minInodes, Math.ceil(bytes / volume.bytesPerInode));
  const { quota } = (await client.policies.get(pathOf(volume))).own;
  if (quota?.bytes === bytes && quota.inodes === inodes) return;
  await client.policies.set(pathOf(volume), { quota: { bytes, inodes } });
}

function userOf({ name, uid }: VolumeDirectory): User {
  return { name, role: "user", uid, gid: uid, groups: [] };
}

async function findUser(client: WeirClient, volume: VolumeDirectory) {
  return (await client.users.list()).find((each) => isSameUser(each, userOf(volume)));
}

/** @throws WeirError `AlreadyExists` if a user with other rights has the volume's name */
export async function ensureUser(client: WeirClient, volume: VolumeDirectory): Promise<UserInfo> {
  const existing = await findUser(client, volume);
  if (existing === undefined) await client.users.add(userOf(volume));
  return existing ?? { ...userOf(volume), tokens: [] };
}

/** Ends all access through the volume. The user stays, so that no new volume gets its uid. */
export async function revokeTokens(client: WeirClient, volume: VolumeDirectory): Promise<void> {
  const user = await findUser(client, volume);
  for (const { id } of user?.tokens ?? []) await client.users.revokeToken(id);
}

/**
 * Deletes the volume's files, also in the UFS, and its user. Follows no links.
 * @throws WeirError `NotPermitted`; `Busy` if other storage is mounted inside the volume
 */
export async function deleteDirectory(client: WeirClient, volume: VolumeDirectory): Promise<void> {
  await revokeTokens(client, volume);
  if (await requireDirectory(client, volume).catch(undefinedOn("NotFound"))) {
    // Under a trash policy, the quota would refuse deletions once the trash is full.
    await client.policies.clear(pathOf(volume), ["quota"]);
    await client.remove(pathOf(volume), { recursive: true });
  }
  if (await findUser(client, volume)) await client.users.remove(volume.name);
}

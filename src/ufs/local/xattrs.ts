/**
 * Preserves the extended attributes of local UFS files. Write-back replaces a file with a new one,
 * so they must be copied over. A file copied from S3 also keeps its S3 properties in one attribute,
 * so that copying it back restores them. POSIX ACLs belong to the inode instead; see acls.ts.
 */
import type { FileHandle } from "node:fs/promises";
import { ignoring } from "../../lib/os/file-io.ts";
import { intendedOwnerName, parseIntendedOwner } from "../intended-owner.ts";
import type { HiddenKey } from "../object-store/encrypting-store.ts";
import type { PortableProperties } from "../types.ts";
import { descriptorPath, withEntry } from "./anchor.ts";
import { decodeObjectRecord, encodeObjectRecord } from "./object-record.ts";
import { statMatchesFingerprint } from "./stat.ts";
import { getXattr, listXattrs, setXattr } from "./xattr-calls.ts";

const objectName = "user.weir.object";
/**
 * The attributes to copy: user attributes, non-POSIX ACLs and security labels. Others, such as
 * capabilities, are left out because they may grant privileges.
 */
const copied = /^(user\..*|system\.nfs4_acl|security\.(selinux|NTACL))$/s;

/**
 * Reads the extended attributes to preserve, and any S3 properties stored in them. Returns
 * undefined if the file is missing or its file system has no extended attributes.
 */
export async function readProperties(
  host: Buffer,
  key: HiddenKey | undefined,
): Promise<PortableProperties | undefined> {
  const reading = withEntry(host, async ({ path, stat }) => {
    const xattrs = new Map<string, Buffer>();
    for (const name of await listXattrs(path)) {
      if (!copied.test(name) || name === intendedOwnerName) continue;
      const value = await ignoring(getXattr(path, name), "EACCES", "EPERM", "ENOTSUP");
      if (value !== undefined) xattrs.set(name, value);
    }
    const value = xattrs.get(objectName);
    xattrs.delete(objectName);
    return { xattrs, record: value && { value, file: await stat() } };
  });
  const found = await ignoring(
    reading,
    "ENOENT",
    "ENOTDIR",
    "EACCES",
    "E2BIG",
    "ENOTSUP",
    "ENOSYS",
  );
  if (found === undefined) return undefined;
  const { xattrs, record } = found;
  return { ...(record && (await decodeObjectRecord(record.value, record.file, key))), xattrs };
}

/**
 * Like `readProperties`, for a copy in another UFS. Without an ACL, the copy gets its bucket's
 * default, which may be public. Any writer of the file can delete its ACL, so the copy is private
 * instead unless the file is known to be readable by everyone.
 */
export async function exportProperties(
  host: Buffer,
  key: HiddenKey | undefined,
): Promise<PortableProperties | undefined> {
  const properties = await readProperties(host, key);
  if (properties?.nativeAcl !== undefined) return properties;
  const checking = withEntry(host, async ({ path, stat }) => {
    if (properties === undefined) return false;
    const hasAcl = (await listXattrs(path)).some((name) => name.startsWith("system."));
    return !hasAcl && ((await stat()).mode & 0o044n) === 0o044n;
  });
  const isPublic = await ignoring(checking, "ENOENT", "ENOTDIR");
  return isPublic === false ? { ...properties, nativeAcl: "" } : properties;
}

/**
 * Stores the properties as extended attributes of a new file. Skips those that the process or
 * the file system does not allow.
 */
export async function applyProperties(
  handle: FileHandle,
  { xattrs, ...object }: PortableProperties,
  key: HiddenKey | undefined,
): Promise<void> {
  const all = new Map(xattrs);
  if (Object.values(object).some((each) => each !== undefined))
    all.set(objectName, await encodeObjectRecord(object, await handle.stat({ bigint: true }), key));
  for (const [name, value] of all) {
    await setXattr(descriptorPath(handle.fd), name, value).catch(() => undefined);
  }
}

/** See `UnderFileSystem.intendedOwnerOf`. */
export function readIntendedOwner(host: Buffer, fingerprint: string): Promise<number | undefined> {
  return withEntry(host, async ({ path, stat }) => {
    const now = await stat();
    if (!now.isFile() || !statMatchesFingerprint(fingerprint, now)) return undefined;
    const value = await ignoring(getXattr(path, intendedOwnerName), "ENOTSUP", "ENOSYS", "EACCES");
    return parseIntendedOwner(value?.toString());
  });
}

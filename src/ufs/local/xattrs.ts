/**
 * Preserves the extended attributes of local UFS files, including POSIX ACLs. Write-back replaces a
 * file with a new one, so they must be copied over. A file copied from S3 also keeps its S3
 * properties in one attribute, so that copying it back restores them. Does nothing unless running
 * on Linux with the koffi FFI library.
 */
import type { FileHandle } from "node:fs/promises";
import { promisify } from "node:util";
import { z } from "zod";
import type { PortableProperties } from "../types.ts";

/**
 * Linux's size limit for an attribute value and for the list of names (XATTR_SIZE_MAX and
 * XATTR_LIST_MAX).
 */
const maxBytes = 65_536;
const aclName = "system.posix_acl_access";
const objectName = "user.weir.object";
/**
 * The attributes to copy: user attributes, ACLs and security labels. Others, such as capabilities,
 * are left out because they may grant privileges.
 */
const copied = /^(user\..*|system\.(posix_acl_access|nfs4_acl)|security\.(selinux|NTACL))$/s;

const strings = z.record(z.string(), z.string().regex(/^\P{Cc}*$/u)).optional();
const objectSchema = z.object({ headers: strings, metadata: strings, grants: strings });

type Call = (...args: unknown[]) => Promise<number>;
let calls: Promise<Record<"list" | "get" | "set" | "remove", Call> | undefined> | undefined;

/**
 * Loads the xattr system calls. They run in the thread pool, so that a hung network file system
 * does not block the event loop.
 */
function systemCalls(): NonNullable<typeof calls> {
  calls ??= import("koffi")
    .then(({ default: koffi }) => {
      const library = koffi.load(null);
      const declare = (declaration: string) => promisify(library.func(declaration).async) as Call;
      return {
        list: declare("long llistxattr(void *, void *, size_t)"),
        get: declare("long lgetxattr(void *, void *, void *, size_t)"),
        set: declare("int fsetxattr(int, void *, void *, size_t, int)"),
        remove: declare("int fremovexattr(int, void *)"),
      };
    })
    .catch(() => undefined);
  return calls;
}

/**
 * Reads the extended attributes to preserve, and any S3 properties stored in them. Returns
 * undefined if the file is missing or its file system has no extended attributes.
 */
export async function readProperties(host: Buffer): Promise<PortableProperties | undefined> {
  const system = await systemCalls();
  if (system === undefined) return undefined;
  const path = terminated(host.toString("latin1"));
  const buffer = Buffer.allocUnsafe(maxBytes);
  const length = await system.list(path, buffer, maxBytes);
  if (length < 0) return undefined;
  const xattrs = new Map<string, Buffer>();
  for (const name of buffer.toString("latin1", 0, length).split("\0")) {
    if (!copied.test(name)) continue;
    const size = await system.get(path, terminated(name), buffer, maxBytes);
    if (size >= 0) xattrs.set(name, Buffer.from(buffer.subarray(0, size)));
  }
  return { ...parseObject(xattrs.get(objectName)), xattrs };
}

/**
 * Stores the properties as extended attributes of a new file. Errors are ignored, because the
 * process or the file system may not allow all of them.
 */
export async function applyProperties(
  { fd }: FileHandle,
  { xattrs, ...object }: PortableProperties,
): Promise<void> {
  const system = await systemCalls();
  if (system === undefined) return;
  const set = (name: string, value: Buffer) =>
    system.set(fd, terminated(name), value, value.length, 0);
  if (xattrs === undefined) {
    await set(objectName, Buffer.from(JSON.stringify(object)));
    return;
  }
  for (const [name, value] of xattrs) if (name !== aclName) await set(name, value);
  // Set the ACL last: it may revoke the permission needed to set the other attributes.
  const acl = xattrs.get(aclName);
  // If the old file had no ACL, remove any that the new file inherited from its directory.
  await (acl === undefined ? system.remove(fd, terminated(aclName)) : set(aclName, acl));
}

function parseObject(value: Buffer | undefined): PortableProperties {
  try {
    return value === undefined ? {} : objectSchema.parse(JSON.parse(value.toString()));
  } catch {
    // Ignore an invalid value: anyone who can write the file can set this attribute.
    return {};
  }
}

function terminated(latin1: string): Buffer {
  return Buffer.from(`${latin1}\0`, "latin1");
}

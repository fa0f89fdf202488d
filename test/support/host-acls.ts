/** Reads and sets the POSIX ACLs of host files, without Weir's code for that and without setfacl. */
import assert from "node:assert/strict";
import koffi from "koffi";
import { parseAclText } from "../../src/cli/format/acl-text.ts";
import { accessAclName, type Acl, encodeAcl } from "../../src/rpc/inode-rules/acl.ts";

const libc = koffi.load(null);
const setxattr = libc.func("int setxattr(str, str, void *, size_t, int)");
const getxattr = libc.func("long getxattr(str, str, void *, size_t)");

/** Parses a complete ACL such as `u::rw,u:7:r,g::-,m::r,o::-`. */
export function aclOf(text: string): Acl {
  return parseAclText(text, { isRemoval: false, isDefault: false }).access;
}

/** An empty `acl` removes it. */
export function setHostAcl(path: string, acl: Acl, name = accessAclName): void {
  const value = encodeAcl(acl);
  assert.equal(setxattr(path, name, value, value.length, 0), 0, `errno ${koffi.errno()}`);
}

/** Returns the encoded ACL, or undefined if there is none. */
export function hostAcl(path: string, name = accessAclName): Uint8Array | undefined {
  const buffer = new Uint8Array(65_536);
  const length = getxattr(path, name, buffer, buffer.length) as number;
  if (length >= 0) return buffer.slice(0, length);
  assert.equal(koffi.errno(), koffi.os.errno["ENODATA"]);
  return undefined;
}

/** Reads and changes the extended attributes that pass between Weir and a local UFS. */
import { ignoring } from "../../lib/os/file-io.ts";
import { isMirroredXattr, maxMirroredBytes, type XattrChange } from "../../lib/mirrored-xattrs.ts";
import { getXattr, listXattrs, removeXattr, setXattr } from "./xattr-calls.ts";

/** The file system has no attributes, or too little space for one, or the worker lacks the permission. */
const refusedCodes = ["ENOTSUP", "ENOSYS", "E2BIG", "ERANGE", "ENOSPC", "EACCES", "EPERM"];

/** Returns the attributes of the open file at `path`, or undefined if it has none. */
export async function readUserXattrs(path: Buffer): Promise<XattrChange[] | undefined> {
  const names = (await ignoring(listXattrs(path), ...refusedCodes))?.filter(isMirroredXattr) ?? [];
  const xattrs: XattrChange[] = [];
  let leftBytes = maxMirroredBytes;
  for (const name of names.sort()) {
    const found = await ignoring(getXattr(path, name), ...refusedCodes);
    const fits = found !== undefined && name.length + found.length <= leftBytes;
    if (fits) leftBytes -= name.length + found.length;
    xattrs.push({ name, value: fits ? found : undefined });
  }
  return xattrs.length === 0 ? undefined : xattrs;
}

/** Applies the changes that the file system accepts to the open file at `path`. */
export async function writeUserXattrs(path: Buffer, changes: readonly XattrChange[] = []) {
  for (const { name, value } of changes) {
    if (!isMirroredXattr(name)) continue;
    const change = value === undefined ? removeXattr(path, name) : setXattr(path, name, value);
    await ignoring(change, ...refusedCodes);
  }
}

/**
 * The system calls for extended attributes (xattr(7)), which Node lacks. They run in the thread
 * pool, so that a hung network file system does not block the event loop.
 *
 * They reject as Node's own calls do, with a `code` such as "EACCES". The code is "ENOTSUP" on
 * systems other than Linux, and "ENOSYS" if the optional koffi library is missing. Paths are
 * followed if they are symbolic links, so pass those of open descriptors (anchor.ts).
 */
import { createRequire } from "node:module";
import { getSystemErrorName } from "node:util";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

/** Linux's limit for a value and for the list of names (XATTR_SIZE_MAX and XATTR_LIST_MAX). */
const maxBytes = 65_536;
/** Enough for most values, and small enough to come from Node's buffer pool. */
const usualBytes = 256;

async function load() {
  const { default: koffi } = await import("koffi");
  const library = koffi.load(null);
  return {
    errno: () => koffi.errno(),
    listxattr: library.func("long listxattr(void *, void *, size_t)"),
    getxattr: library.func("long getxattr(void *, void *, void *, size_t)"),
    setxattr: library.func("int setxattr(void *, void *, void *, size_t, int)"),
    removexattr: library.func("int removexattr(void *, void *)"),
  };
}

let loading: Promise<Awaited<ReturnType<typeof load>> | undefined> | undefined;

/** Returns the call's result, or the name of its errno. */
async function call(
  name: "listxattr" | "getxattr" | "setxattr" | "removexattr",
  ...args: (Uint8Array | number)[]
): Promise<number | string> {
  if (process.platform !== "linux") return "ENOTSUP";
  loading ??= load().catch(() => {
    const effect = "only their owners can access the files of local mounts";
    process.emitWarning(`Cannot use ACLs without the koffi package: ${effect}`);
    return undefined;
  });
  const libc = await loading;
  if (libc === undefined) return "ENOSYS";
  for (let retry: Retry | undefined; ;) {
    try {
      return await new Promise((resolve) => {
        libc[name].async(...args, (_: unknown, result: number) => {
          resolve(result >= 0 ? result : getSystemErrorName(-libc.errno()));
        });
      });
    } catch (thrown) {
      // Apart from wrong arguments, koffi refuses a call only while 256 others are in flight.
      if (thrown instanceof TypeError) throw thrown;
      await (retry ??= new Retry(policies.localPoll)).pause();
    }
  }
}

/** Returns the names of a file's attributes, in latin1. */
export async function listXattrs(path: Buffer): Promise<string[]> {
  const names = await read("listxattr", terminated(path));
  return names?.toString("latin1").split("\0").slice(0, -1) ?? [];
}

/** Returns an attribute's value, or undefined if the file has no such attribute. */
export function getXattr(path: Buffer, name: string): Promise<Buffer | undefined> {
  return read("getxattr", terminated(path), terminated(name));
}

export async function setXattr(path: Buffer, name: string, value: Uint8Array): Promise<void> {
  const result = await call("setxattr", terminated(path), terminated(name), value, value.length, 0);
  if (typeof result === "string") throw systemError(result, "setxattr");
}

/** Succeeds if the file has no such attribute. */
export async function removeXattr(path: Buffer, name: string): Promise<void> {
  const result = await call("removexattr", terminated(path), terminated(name));
  if (typeof result === "string" && result !== "ENODATA") throw systemError(result, "removexattr");
}

let fsetxattr: ((...args: unknown[]) => number) | undefined;

/** Sets an attribute of an open file, or returns false. It blocks, so it is for helper threads. */
export function trySetXattrSync(fd: number, name: string, value: Uint8Array): boolean {
  if (process.platform !== "linux") return false;
  try {
    fsetxattr ??= (createRequire(import.meta.url)("koffi") as typeof import("koffi"))
      .load(null)
      .func("int fsetxattr(int, void *, void *, size_t, int)");
  } catch {
    fsetxattr = () => -1;
  }
  return fsetxattr(fd, terminated(name), value, value.length, 0) === 0;
}

async function read(name: "listxattr" | "getxattr", ...args: Buffer[]) {
  for (let size = usualBytes; ; size = maxBytes) {
    const buffer = Buffer.allocUnsafe(size);
    const result = await call(name, ...args, buffer, size);
    if (typeof result === "number") return Buffer.from(buffer.subarray(0, result));
    if (result === "ENODATA") return undefined;
    if (result !== "ERANGE" || size === maxBytes) throw systemError(result, name);
  }
}

function systemError(code: string, syscall: string): Error {
  return Object.assign(new Error(`${syscall} failed with ${code}`), { code, syscall });
}

function terminated(text: Buffer | string): Buffer {
  return Buffer.from(`${typeof text === "string" ? text : text.toString("latin1")}\0`, "latin1");
}

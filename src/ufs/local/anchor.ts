/**
 * Accesses local files relative to an open directory (an anchor), so that a symbolic link in the
 * path cannot escape the root, even if it is created between check and use.
 *
 * Node has no openat(2). On Linux, `/proc/self/fd/N` names an open directory (proc(5)). Other
 * systems check each component with lstat, which leaves a race.
 */
import { randomBytes } from "node:crypto";
import * as fs from "node:fs";
import { lstat, open, opendir } from "node:fs/promises";
import { promisify } from "node:util";
import { WeirError } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";

/** open(2) flag for a descriptor that needs no read permission. Node does not export it. */
const O_PATH = 0o10000000;
const { constants } = fs;
const directoryFlags = O_PATH | constants.O_DIRECTORY | constants.O_NOFOLLOW;
const openDescriptor = promisify(fs.open);
const statDescriptor = promisify(fs.fstat);
export const hasDescriptorPaths = process.platform === "linux";

export interface Anchor {
  /** The host path of a name in the directory; valid until `close`. */
  child(name: string): Buffer;
  /** The host path of the directory itself; valid until `close`. */
  readonly self: Buffer;
  /** Set where `hasDescriptorPaths`. */
  readonly fd?: number;
  close(): Promise<void>;
}

/** Returns a temporary file name. Listings hide such files, and sweeps delete old ones. */
export function temporaryName(): string {
  return `${temporaryPrefix}${randomBytes(8).toString("hex")}`;
}

/** Joins the absolute `root` and the relative `path`, both latin1, into a host path. */
export function hostPath(root: string, path: string): Buffer {
  return Buffer.from(path === "" ? root : `${root === "/" ? "" : root}/${path}`, "latin1");
}

/**
 * Opens the directory at `path` below `root` (absolute and itself free of symbolic links).
 * @throws the system's error, or WeirError `NotDirectory` when a component is a symbolic link
 */
export async function openAnchor(root: string, path: string, operation: string): Promise<Anchor> {
  if (!hasDescriptorPaths) return checkedAnchor(root, path, operation);
  return anchorOf(await openDirectory(undefined, hostPath(root, path), operation));
}

/** Like `openAnchor`, for a nonempty path below an open directory. Needs `hasDescriptorPaths`. */
export async function openBelow(top: Anchor, path: string, operation: string): Promise<Anchor> {
  return anchorOf(await openDirectory(top.fd, Buffer.from(path, "latin1"), operation));
}

function anchorOf(fd: number): Anchor {
  const self = `/proc/self/fd/${fd}`;
  return {
    fd,
    self: Buffer.from(self),
    child: (name) => Buffer.from(`${self}/${name}`, "latin1"),
    // Closing an O_PATH descriptor does no I/O, so it needs no thread.
    close: async () => fs.closeSync(fd),
  };
}

let openat2: Promise<(top: number | undefined, path: Buffer) => Promise<number>> | undefined;

/**
 * Opens a directory with one openat2(2) call that rejects symbolic links. Returns -1 on any error,
 * or if the call is unsupported.
 */
function openAtOnce(top: number | undefined, path: Buffer): Promise<number> {
  openat2 ??= import("koffi").then(({ default: koffi }) => {
    const [SYS_openat2, AT_FDCWD, O_CLOEXEC, RESOLVE_NO_SYMLINKS] = [437, -100, 0o2000000, 4];
    const how = BigUint64Array.from([directoryFlags | O_CLOEXEC, 0, RESOLVE_NO_SYMLINKS], BigInt);
    const declared = koffi.load(null).func("long syscall(long, long, void *, void *, size_t)");
    const call = promisify(declared.async) as (...args: unknown[]) => Promise<number>;
    return (fd, name) => call(SYS_openat2, fd ?? AT_FDCWD, name, how, how.byteLength);
  });
  return openat2.then((call) => call(top, Buffer.concat([path, Buffer.of(0)]))).catch(() => -1);
}

/**
 * Opens a directory without following any symbolic link. Opening first and checking the resolved
 * path afterwards would be unsafe: a link through /proc/PID/root leads into another mount
 * namespace, where an attacker can give any directory the expected path. `path` is relative to the
 * descriptor `top`, or absolute without one.
 */
async function openDirectory(
  top: number | undefined,
  path: Buffer,
  operation: string,
): Promise<number> {
  let fd = await openAtOnce(top, path);
  if (fd >= 0) return fd;
  // Fall back to opening one component at a time. This reports the exact error, and also handles
  // paths that exceed PATH_MAX.
  fd = await openDescriptor(top === undefined ? "/" : `/proc/self/fd/${top}/.`, directoryFlags);
  for (const name of path.toString("latin1").match(/[^/]+/g) ?? []) {
    const parent = fd;
    const child = hostPath(`/proc/self/fd/${parent}`, name);
    try {
      fd = await openDescriptor(child, directoryFlags);
    } catch (thrown) {
      throw (await lstat(child)).isSymbolicLink() ? symlinkInPathError(operation) : thrown;
    } finally {
      // A synchronous close cannot block here, because closing an O_PATH descriptor does no I/O.
      fs.closeSync(parent);
    }
  }
  return fd;
}

async function checkedAnchor(root: string, path: string, operation: string): Promise<Anchor> {
  let here = "";
  for (const name of path === "" ? [] : path.split("/")) {
    here = here === "" ? name : `${here}/${name}`;
    if (!(await lstat(hostPath(root, here))).isDirectory()) throw symlinkInPathError(operation);
  }
  const self = hostPath(root, path);
  await (await open(self, constants.O_DIRECTORY)).close();
  return {
    self,
    child: (name) => hostPath(self.toString("latin1"), name),
    close: () => Promise.resolve(),
  };
}

function symlinkInPathError(operation: string): WeirError {
  return new WeirError(
    "NotDirectory",
    `${operation}: a path component is a symbolic link, which Weir never follows in a UFS`,
  );
}

/** Returns a host path that refers to an open file (Linux only). */
export function descriptorPath(fd: number): Buffer {
  return Buffer.from(`/proc/self/fd/${fd}`);
}

/** A file of any type, held open where `hasDescriptorPaths`. */
export interface OpenEntry {
  /** A host path that keeps referring to this file even if a symbolic link replaces it. */
  readonly path: Buffer;
  readonly stat: () => Promise<fs.BigIntStats>;
}

/** Runs `use` on the file at `host`, without following a symbolic link. */
export async function withEntry<T>(
  host: Buffer,
  use: (entry: OpenEntry) => Promise<T>,
): Promise<T> {
  if (!hasDescriptorPaths) return use({ path: host, stat: () => lstat(host, { bigint: true }) });
  const fd = await openDescriptor(host, O_PATH | constants.O_NOFOLLOW);
  try {
    return await use({
      path: descriptorPath(fd),
      stat: () => statDescriptor(fd, { bigint: true }),
    });
  } finally {
    fs.closeSync(fd);
  }
}

/** Yields the names in a directory as latin1 strings, reading `bufferSize` of them at a time. */
export async function* namesIn({ self }: Anchor, bufferSize = 32): AsyncGenerator<string> {
  // Read the names as buffers, so that names that are not valid UTF-8 work. On file systems that
  // report no entry types, Node stats each entry, and needs its exact bytes to build the path.
  const directory = await opendir(self, { encoding: "buffer" as BufferEncoding, bufferSize });
  for await (const { name } of directory) yield (name as unknown as Buffer).toString("latin1");
}

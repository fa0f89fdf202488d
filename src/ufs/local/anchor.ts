/**
 * Accesses local files relative to an open directory (an anchor), so that a symbolic link in the
 * path cannot escape the root, even if it is created between check and use.
 *
 * Node has no openat(2). On Linux, `/proc/self/fd/N` names an open directory and reveals which one
 * was opened (proc(5)). Other systems check each component with lstat, which leaves a race.
 */
import { constants } from "node:fs";
import { type FileHandle, lstat, open, readlink } from "node:fs/promises";
import { WeirError } from "../../lib/errors.ts";

/** open(2) flag for a descriptor that needs no read permission. Node does not export it. */
const O_PATH = 0o10000000;
/** PATH_MAX without the final NUL. It limits one system call, not the depth of a tree. */
const maxPathBytes = 4095;
const hasDescriptorPaths = process.platform === "linux";

export interface Anchor {
  /** The host path of a name in the directory; valid until `close`. */
  child(name: string): Buffer;
  /** The host path of the directory itself; valid until `close`. */
  readonly self: Buffer;
  close(): Promise<void>;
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
  const handle = await openDirectory(root, path, operation);
  const self = `/proc/self/fd/${handle.fd}`;
  return {
    self: Buffer.from(self),
    child: (name) => Buffer.from(`${self}/${name}`, "latin1"),
    close: () => handle.close(),
  };
}

/** Opens the longest prefix that fits in PATH_MAX, then the remaining components one by one. */
async function openDirectory(root: string, path: string, operation: string): Promise<FileHandle> {
  const maxLength = maxPathBytes - root.length - 1;
  const end =
    path.length <= maxLength ? path.length : Math.max(0, path.lastIndexOf("/", maxLength));
  const head = hostPath(root, path.slice(0, end));
  let handle = await open(head, O_PATH | constants.O_DIRECTORY);
  try {
    const opened = await readlink(`/proc/self/fd/${handle.fd}`, { encoding: "latin1" });
    if (opened !== head.toString("latin1")) throw symlinkInPathError(operation);
    for (const name of path.slice(end).split("/")) {
      if (name === "") continue;
      const parent = handle;
      const child = hostPath(`/proc/self/fd/${parent.fd}`, name);
      handle = await open(child, O_PATH | constants.O_DIRECTORY | constants.O_NOFOLLOW);
      await parent.close();
    }
    return handle;
  } catch (thrown) {
    await handle.close();
    throw thrown;
  }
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

/**
 * Opens a file without following a symbolic link, and returns a host path for the handle. Changing
 * attributes through that path is safe even if a link replaces the file.
 */
export async function openNoFollow(
  path: Buffer,
): Promise<{ handle: FileHandle; path: Buffer } | undefined> {
  if (!hasDescriptorPaths) return undefined;
  const handle = await open(path, O_PATH | constants.O_NOFOLLOW);
  return { handle, path: Buffer.from(`/proc/self/fd/${handle.fd}`) };
}

/** Copies files within the namespace, several at a time. The data passes through this client. */
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { showPath, isWithin } from "../../paths.ts";
import {
  type Transferred,
  type WriteOptions,
  replaceSymlink,
  forEachConcurrently,
} from "./transfer.ts";
import type { Progress } from "../../progress/progress.ts";

/** The client methods needed for copying. */
type Copier = Pick<
  WeirClient,
  "stat" | "walk" | "readFile" | "writeFile" | "mkdir" | "symlink" | "remove" | "setAttributes"
>;

export interface CopyOptions extends WriteOptions {
  readonly recursive: boolean;
  /** Also copies owners and timestamps. Modes are always copied. */
  readonly preserve: boolean;
  readonly progress?: Progress;
}

/**
 * Copies a file or, with `recursive`, a directory tree. Replaces existing files, and skips devices,
 * FIFOs and sockets.
 * @throws WeirError `InvalidArgument` if a source and its target are the same inode, because
 *   copying would truncate it. The other files are still copied.
 */
export async function copyTree(
  client: Copier,
  from: string,
  to: string,
  options: CopyOptions,
): Promise<Transferred> {
  // Like cp(1), a recursive copy does not follow symlinks, even if the source is one.
  const follow = !options.recursive;
  const source = await client.stat(from, { follow });
  if (source.kind === "directory" && !options.recursive) {
    throw new WeirError(
      "IsDirectory",
      `Cannot copy "${showPath(from)}": it is a directory; use --recursive`,
    );
  }
  if (isWithin(to, from)) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot copy "${showPath(from)}" to "${showPath(to)}": the target is the source or inside it`,
    );
  }
  const total = { files: 0, bytes: 0 };
  const directories: { status: FileStatus; at: string }[] = [];
  const above = from === "/" ? 0 : from.length;
  const same: { path: string; at: string }[] = [];
  await forEachConcurrently(
    client.walk(from, { follow }),
    async ({ path, status }) => {
      const at = to + path.slice(above);
      await attempt(["copy", showPath(path)], async () => {
        if (status.kind === "symlink") await replaceSymlink(client, status.target ?? "", at);
        if (status.kind !== "file") return;
        if (await isSameFile(client, at, status)) {
          same.push({ path, at });
          return;
        }
        total.bytes += await copyFile(client, path, at, status, options);
        total.files++;
      });
    },
    async ({ path, status }) => {
      // Runs sequentially, so that a directory is created before its entries.
      if (status.kind !== "directory") return;
      const at = to + path.slice(above);
      await client.mkdir(at, { mode: 0o700 | status.mode }).catch((error: unknown) => {
        if (!hasCode(error, "AlreadyExists")) throw error;
      });
      directories.push({ status, at });
    },
  );
  // Set directory attributes last: creating entries changes the mtime and needs write access.
  for (const { status, at } of directories.reverse())
    await copyAttributes(client, at, status, options);
  const [first, ...others] = same;
  if (first === undefined) return total;
  const more = others.length === 0 ? "" : `, as are ${others.length} more pairs`;
  throw new WeirError(
    "InvalidArgument",
    `Cannot copy "${showPath(first.path)}": it and "${showPath(first.at)}" are the same file${more}`,
  );
}

/** Returns whether `path` resolves to the given inode. */
async function isSameFile(client: Copier, path: string, { inode }: FileStatus): Promise<boolean> {
  try {
    return (await client.stat(path, { follow: true })).inode === inode;
  } catch (error) {
    if (hasCode(error, "NotFound")) return false;
    throw error;
  }
}

async function copyFile(
  client: Copier,
  from: string,
  to: string,
  status: FileStatus,
  options: CopyOptions,
): Promise<number> {
  const { writeType, writeReplicas } = options;
  const { mode } = status;
  const source = client.readFile(from);
  const created = await client.writeFile(to, options.progress?.count(source) ?? source, {
    writeType,
    writeReplicas,
    mode,
  });
  await copyAttributes(client, to, status, options);
  return created.size;
}

async function copyAttributes(
  client: Copier,
  path: string,
  { mode, uid, gid, atime, mtime }: FileStatus,
  { preserve }: CopyOptions,
): Promise<void> {
  await client.setAttributes(path, preserve ? { mode, uid, gid, atime, mtime } : { mode });
}

/** Copies files within the namespace, several at a time. The data passes through this client. */
import type { WeirClient } from "../../../client/client.ts";
import { modeOfCopy, readAcls, writeAcls } from "../../../client/by-path/acls.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import { accessAclName, defaultAclName } from "../../../rpc/inode-rules/acl.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { showPath, isWithin } from "../../paths.ts";
import { makeDirectoryCopy, processUmask } from "./copy-modes.ts";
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
  | "stat"
  | "walk"
  | "readFile"
  | "writeFile"
  | "mkdir"
  | "symlink"
  | "remove"
  | "setAttributes"
  | "inodes"
>;

export interface CopyOptions extends WriteOptions {
  readonly recursive: boolean;
  /** Copies owners, modes, ACLs and timestamps exactly. Otherwise, see copy-modes.ts. */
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
  const directories: { status: FileStatus; at: string; mode: number | undefined }[] = [];
  const above = from === "/" ? 0 : from.length;
  const same: { path: string; at: string }[] = [];
  await forEachConcurrently(
    client.walk(from, { follow }),
    async ({ path, status }) => {
      const at = to + path.slice(above);
      await attempt(["copy", showPath(path)], async () => {
        if (status.kind === "symlink") await copySymlink(client, at, status, options);
        if (status.kind !== "file") return;
        const existing = await client.stat(at, { follow: true }).catch(undefinedOn("NotFound"));
        if (existing?.inode === status.inode) {
          same.push({ path, at });
          return;
        }
        if (options.preserve && existing?.kind === "file")
          await closeToOthers(client, at, existing);
        const bytes = await copyFile(client, path, at, status, options);
        total.bytes += bytes;
        total.files++;
      });
    },
    async ({ path, status }) => {
      // Runs sequentially, so that a directory is created before its entries.
      if (status.kind !== "directory") return;
      const at = to + path.slice(above);
      const mode = await makeDirectoryCopy(
        client,
        at,
        await initialModeOf(client, status, options),
      );
      directories.push({ status, at, mode });
    },
  );
  // Set directory attributes last: creating entries changes the mtime and needs write access.
  for (const { status, at, mode } of directories.reverse()) {
    if (options.preserve) await copyAttributes(client, at, status);
    else if (mode !== undefined) await client.setAttributes(at, { mode });
  }
  const [first, ...others] = same;
  if (first === undefined) return total;
  const more = others.length === 0 ? "" : `, as are ${others.length} more pairs`;
  throw new WeirError(
    "InvalidArgument",
    `Cannot copy "${showPath(first.path)}": it and "${showPath(first.at)}" are the same file${more}`,
  );
}

/** With `preserve`, a copy is private until it has the owner and group that its mode is meant for. */
async function initialModeOf(client: Copier, source: FileStatus, { preserve }: CopyOptions) {
  return preserve ? 0o700 & (source.mode | 0o600) : modeOfCopy(client.inodes, source);
}

/** Keeps the readers of a file that is about to be overwritten from seeing the new content. */
async function closeToOthers(client: Copier, path: string, { mode }: FileStatus): Promise<void> {
  if ((mode & 0o077) !== 0) await client.setAttributes(path, { mode: mode & 0o700 });
}

async function copySymlink(client: Copier, to: string, source: FileStatus, options: CopyOptions) {
  await replaceSymlink(client, source.target ?? "", to);
  if (!options.preserve) return;
  const { uid, gid, atime, mtime } = (await client.inodes.storedOf(source)).status;
  const { inode } = await client.stat(to, { follow: false });
  await client.inodes.setAttributes(inode, { uid, gid, atime, mtime });
}

async function copyFile(
  client: Copier,
  from: string,
  to: string,
  status: FileStatus,
  options: CopyOptions,
): Promise<number> {
  const { writeType, writeReplicas } = options;
  const mode = await initialModeOf(client, status, options);
  const source = client.readFile(from);
  const created = await client.writeFile(to, options.progress?.count(source) ?? source, {
    writeType,
    writeReplicas,
    mode,
    umask: processUmask(),
  });
  if (options.preserve) await copyAttributes(client, to, status);
  return created.size;
}

async function copyAttributes(client: Copier, path: string, shown: FileStatus): Promise<void> {
  const { status: source, acls } = await client.inodes.storedOf(shown);
  const { kind, mode, uid, gid, atime, mtime } = source;
  // The mode is the mask of an ACL, so the ACLs go first, and replace any inherited ones.
  const target = await client.stat(path, { follow: true });
  if (source.hasXattrs === true || target.hasXattrs === true) {
    const { access, defaults = [] } = await readAcls(client.inodes, source);
    await client.setAttributes(path, { uid, gid });
    await writeAcls(
      client.inodes,
      target,
      kind === "directory" ? { access, defaults } : { access },
    );
  }
  await client.setAttributes(path, { mode, uid, gid, atime, mtime });
  // The status of a data set's entry has the mode that grants no more than these.
  for (const [name, value] of [
    [accessAclName, acls?.access],
    [defaultAclName, acls?.defaults],
  ] as const) {
    if (value !== undefined)
      await client.inodes.update(target.inode, { kind: "setXattr", name, value, how: "set" });
  }
}

/** Copies within the namespace: the bytes pass through this client, a file at a time each, several side by side. */
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { showPath } from "../../paths.ts";
import { eachOf } from "./each-of.ts";
import type { Transferred, WriteOptions } from "./transfer.ts";

/** What a copy asks of a client. */
type Copier = Pick<
  WeirClient,
  "stat" | "walk" | "readFile" | "writeFile" | "mkdir" | "symlink" | "remove" | "setAttributes"
>;

export interface CopyOptions extends WriteOptions {
  readonly recursive: boolean;
  /** Owners and times as well as modes. */
  readonly preserve: boolean;
}

/**
 * Copies a file to `to`, or with `recursive` a directory with all below it. Files that exist are replaced; devices, fifos and
 * sockets are passed over.
 * @throws WeirError `InvalidArgument` where source and target of a file are one, as by hard links: to replace it would empty both.
 * The others below a directory are copied all the same.
 */
export async function copyTree(
  client: Copier,
  from: string,
  to: string,
  options: CopyOptions,
): Promise<Transferred> {
  // As cp(1): a tree is copied with its links, also one that is named.
  const follow = !options.recursive;
  const source = await client.stat(from, { follow });
  if (source.kind === "directory" && !options.recursive) {
    throw new WeirError(
      "IsDirectory",
      `Cannot copy "${showPath(from)}": it is a directory, wanted --recursive`,
    );
  }
  if (to === from || to.startsWith(from === "/" ? "/" : `${from}/`)) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot copy "${showPath(from)}" to "${showPath(to)}": the target is the source or inside it`,
    );
  }
  const total = { files: 0, bytes: 0 };
  const directories: { status: FileStatus; at: string }[] = [];
  const above = from === "/" ? 0 : from.length;
  const same: { path: string; at: string }[] = [];
  await eachOf(
    client.walk(from, { follow }),
    async ({ path, status }) => {
      const at = to + path.slice(above);
      await attempt({ verb: "copy", subjects: [showPath(path)] }, async () => {
        if (status.kind === "symlink") await copyLink(client, at, status);
        if (status.kind !== "file") return;
        if (await isAt(client, at, status)) {
          same.push({ path, at });
          return;
        }
        total.bytes += await copyFile(client, path, at, status, options);
        total.files++;
      });
    },
    async ({ path, status }) => {
      // In order: a directory is there before what is in it.
      if (status.kind !== "directory") return;
      const at = to + path.slice(above);
      await client.mkdir(at, { mode: 0o700 | status.mode }).catch((error: unknown) => {
        if (!hasCode(error, "AlreadyExists")) throw error;
      });
      directories.push({ status, at });
    },
  );
  // What is made in a directory changes its time, and its mode may forbid it: both come last.
  for (const { status, at } of directories.reverse()) await setLike(client, at, status, options);
  const [first, ...others] = same;
  if (first === undefined) return total;
  const more = others.length === 0 ? "" : `, and so are ${others.length} more with theirs`;
  throw new WeirError(
    "InvalidArgument",
    `Cannot copy "${showPath(first.path)}": it and "${showPath(first.at)}" are the same file${more}`,
  );
}

/** Whether the path leads to the very file. */
async function isAt(client: Copier, path: string, { inode }: FileStatus): Promise<boolean> {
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
  const made = await client.writeFile(to, client.readFile(from), {
    writeType,
    writeReplicas,
    mode,
  });
  await setLike(client, to, status, options);
  return made.size;
}

async function copyLink(client: Copier, at: string, { target }: FileStatus): Promise<void> {
  await client.symlink(target ?? "", at).catch(async (error: unknown) => {
    if (!hasCode(error, "AlreadyExists")) throw error;
    await client.remove(at);
    await client.symlink(target ?? "", at);
  });
}

async function setLike(
  client: Copier,
  path: string,
  { mode, uid, gid, atime, mtime }: FileStatus,
  { preserve }: CopyOptions,
): Promise<void> {
  await client.setAttributes(path, preserve ? { mode, uid, gid, atime, mtime } : { mode });
}

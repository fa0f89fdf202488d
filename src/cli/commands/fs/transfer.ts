/**
 * Copies files between the local disk and the namespace, several at a time. Local names stay in
 * buffers, because they may not be valid UTF-8. Copies get their modes as copy-modes.ts describes.
 */
import { createReadStream } from "node:fs";
import {
  chmod,
  lstat,
  mkdir,
  open,
  opendir,
  readlink,
  symlink,
  unlink,
  utimes,
} from "node:fs/promises";
import { hasCode, rethrowAs, WeirError } from "../../../lib/errors.ts";
import type { FileStatus, WriteType } from "../../../rpc/protocol/namespace.ts";
import type { WeirClient } from "../../../client/client.ts";
import { modeOfCopy } from "../../../client/by-path/acls.ts";
import { attempt } from "../../attempt.ts";
import { joinPath, showPath } from "../../paths.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { countOf } from "../../format/output.ts";
import type { Progress } from "../../progress/progress.ts";
import { finalModeOf, makeDirectoryCopy, processUmask } from "./copy-modes.ts";

export interface Transferred {
  readonly files: number;
  readonly bytes: number;
}

export interface WriteOptions {
  readonly writeType?: WriteType;
  readonly writeReplicas?: number;
}

/** Downloads one file to `local`, replacing any existing file. */
export async function getFile(
  client: WeirClient,
  path: string,
  status: FileStatus,
  local: string | Buffer,
  progress: Progress,
): Promise<Transferred> {
  let bytes = 0;
  const mode = await modeOfCopy(client.inodes, status);
  const target = await open(local, "w", mode).catch(
    rethrowAs(`Cannot write "${local.toString()}"`),
  );
  try {
    for await (const chunk of progress.count(client.readFile(path))) {
      await target.writeFile(chunk);
      bytes += chunk.length;
    }
  } finally {
    await target.close();
  }
  await copyTimes(status, local);
  return { files: 1, bytes };
}

/** Downloads a tree. Replaces existing files, and skips devices, FIFOs and sockets. */
export async function getTree(
  client: WeirClient,
  path: string,
  local: string,
  progress: Progress,
): Promise<Transferred> {
  const total = { files: 0, bytes: 0 };
  const directories: { status: FileStatus; at: Buffer; mode: number | undefined }[] = [];
  const above = path === "/" ? 0 : path.length;
  await forEachConcurrently(
    client.walk(path, { follow: true }),
    async ({ path: each, status }) => {
      const at = Buffer.concat([Buffer.from(local), Buffer.from(each.slice(above), "latin1")]);
      if (status.kind === "file") {
        const done = await attempt(["get", showPath(each)], () =>
          getFile(client, each, status, at, progress),
        );
        total.files += done.files;
        total.bytes += done.bytes;
      } else if (status.kind === "symlink") {
        const target = Buffer.from(status.target ?? "", "latin1");
        await unlink(at).catch(() => undefined);
        await symlink(target, at);
      }
    },
    async ({ path: each, status }) => {
      // Runs sequentially, so that a directory is created before its entries.
      if (status.kind !== "directory") return;
      const at = Buffer.concat([Buffer.from(local), Buffer.from(each.slice(above), "latin1")]);
      const wanted = await modeOfCopy(client.inodes, status);
      const isNew = (await mkdir(at, { recursive: true, mode: wanted | 0o700 })) !== undefined;
      const mode = isNew ? finalModeOf((await lstat(at)).mode, wanted) : undefined;
      directories.push({ status, at, mode });
    },
  );
  // Set directory attributes last: creating entries changes the mtime and needs write access.
  for (const { status, at, mode } of directories.reverse()) {
    if (mode !== undefined) await chmod(at, mode);
    await copyTimes(status, at);
  }
  return total;
}

/** Uploads a stream as one file. */
export async function putStream(
  client: WeirClient,
  source: AsyncIterable<Uint8Array>,
  path: string,
  options: WriteOptions,
): Promise<Transferred> {
  const status = await client.writeFile(path, source, {
    writeType: options.writeType,
    writeReplicas: options.writeReplicas,
    umask: processUmask(),
  });
  return { files: 1, bytes: status.size };
}

/** Uploads a local file or, with `recursive`, a directory tree. */
export async function putTree(
  client: WeirClient,
  local: string,
  path: string,
  options: WriteOptions & { readonly recursive?: true },
  progress: Progress,
): Promise<Transferred> {
  const stat = await lstat(local).catch(rethrowAs(`Cannot put "${local}"`));
  if (stat.isDirectory() && options.recursive !== true) {
    throw new WeirError("IsDirectory", `Cannot put "${local}": it is a directory; use --recursive`);
  }
  const total = { files: 0, bytes: 0 };
  const unwritable: { to: string; mode: number }[] = [];
  // Wraps `work` so that an error names the file that failed, not just the top of the tree.
  const each = (work: (entry: LocalEntry) => Promise<void>) => (entry: LocalEntry) =>
    entry.to === path ? work(entry) : attempt(["write", showPath(entry.to)], () => work(entry));
  await forEachConcurrently(
    localTree(Buffer.from(local), path),
    each(async ({ kind, at, to, mode, mtimeMs }) => {
      if (kind === "file") {
        const status = await client.writeFile(to, progress.count(readLocal(at)), {
          writeType: options.writeType,
          writeReplicas: options.writeReplicas,
          mode: mode & 0o777,
          umask: processUmask(),
        });
        total.files++;
        total.bytes += status.size;
        await client.setAttributes(to, { mtime: timestampOf(mtimeMs) });
      } else if (kind === "link") {
        const target = (await readlink(at, { encoding: "buffer" })).toString("latin1");
        await replaceSymlink(client, target, to);
      }
    }),
    each(async ({ kind, to, mode }) => {
      if (kind !== "directory") return;
      const final = await makeDirectoryCopy(client, to, mode);
      if (final !== undefined) unwritable.push({ to, mode: final });
    }),
  );
  for (const { to, mode } of unwritable.reverse()) await client.setAttributes(to, { mode });
  return total;
}

/**
 * Reads a local file, opening it only at the first read. A stream opened earlier could emit an
 * error before anything listens for it, which would crash the process.
 */
async function* readLocal(at: Buffer): AsyncGenerator<Uint8Array> {
  yield* createReadStream(at);
}

/** Returns the number of bytes that `putTree` would upload. */
export async function localBytes(local: string, signal: AbortSignal): Promise<number> {
  let bytes = 0;
  for await (const { kind, size } of localTree(Buffer.from(local), "/")) {
    signal.throwIfAborted();
    if (kind === "file") bytes += size;
  }
  return bytes;
}

interface LocalEntry {
  readonly kind: "file" | "directory" | "link";
  readonly at: Buffer;
  readonly to: string;
  readonly mode: number;
  readonly size: number;
  readonly mtimeMs: number;
}

/** Walks a local tree in pre-order, skipping devices, FIFOs and sockets. */
async function* localTree(at: Buffer, to: string): AsyncGenerator<LocalEntry> {
  const stat = await lstat(at);
  const common = { at, to, mode: stat.mode & 0o7777, size: stat.size, mtimeMs: stat.mtimeMs };
  if (stat.isFile()) yield { kind: "file", ...common };
  else if (stat.isSymbolicLink()) yield { kind: "link", ...common };
  if (!stat.isDirectory()) return;
  yield { kind: "directory", ...common };
  // Read names as latin1 (one character per byte), the encoding of namespace paths.
  for await (const entry of await opendir(at, { encoding: "latin1" })) {
    const below = Buffer.concat([at, Buffer.from("/"), Buffer.from(entry.name, "latin1")]);
    yield* localTree(below, joinPath(to, entry.name));
  }
}

async function copyTimes(status: FileStatus, local: string | Buffer): Promise<void> {
  const seconds = ({ sec, nsec }: FileStatus["mtime"]) => sec + nsec / 1e9;
  await utimes(local, seconds(status.atime), seconds(status.mtime));
}

function timestampOf(milliseconds: number): { sec: number; nsec: number } {
  const sec = Math.floor(milliseconds / 1000);
  return { sec, nsec: Math.min(999_999_999, Math.round((milliseconds - sec * 1000) * 1e6)) };
}

const concurrency = 8;

/**
 * Awaits `inOrder` for each item sequentially, then runs `work` on it concurrently. After any
 * failure, waits for the calls in flight and throws the first error. (p-map would not wait, and
 * the command would exit with those files half written.)
 */
export async function forEachConcurrently<T>(
  items: AsyncIterable<T>,
  work: (item: T) => Promise<void>,
  inOrder: (item: T) => Promise<void>,
): Promise<void> {
  const running = new Set<Promise<void>>();
  let failure: { error: unknown } | undefined;
  try {
    for await (const item of items) {
      await inOrder(item);
      const one: Promise<void> = work(item)
        .catch((error: unknown) => {
          failure ??= { error };
        })
        .finally(() => running.delete(one));
      running.add(one);
      if (running.size >= concurrency) await Promise.race(running);
      if (failure !== undefined) break;
    }
  } finally {
    await Promise.all(running);
  }
  if (failure !== undefined) throw failure.error;
}

export async function replaceSymlink(
  client: Pick<WeirClient, "symlink" | "remove">,
  target: string,
  path: string,
): Promise<void> {
  await client.symlink(target, path).catch(async (error: unknown) => {
    if (!hasCode(error, "AlreadyExists")) throw error;
    await client.remove(path);
    await client.symlink(target, path);
  });
}

export function transferredText({ files, bytes }: Transferred): string {
  return `${countOf(files, "file")}, ${bytesText(bytes)}`;
}

/**
 * Lists and reads a directory that a job may still be changing, without letting the job exploit the
 * worker's privileges. No link is followed, and only regular files of the job's user are read.
 */
import type { BigIntStats } from "node:fs";
import { type FileHandle, lstat, readlink, realpath } from "node:fs/promises";
import { basename, dirname, join, relative } from "node:path";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { JobUser } from "../../../lineage/runner.ts";
import { staysInside } from "../../../rpc/protocol/lineage/job-outputs.ts";
import type { SavedEntry } from "../../../rpc/protocol/lineage/saved-files.ts";
import { type Anchor, namesIn, openAnchor } from "../../../ufs/local/anchor.ts";
import { joinPath, latin1Of } from "../../../ufs/paths.ts";
import { openOutput } from "../output-files.ts";

/** These two bound the memory for a listing, and the size of an index. */
export const maxEntries = 10_000;
const maxPathBytes = 1024;
const chunkBytes = 1024 * 1024;

export interface FoundEntry {
  /** Without an object or a checksum. */
  readonly entry: SavedEntry;
  readonly stat: BigIntStats;
  /** Differs after any change of the entry. */
  readonly stamp: string;
  /** The job may append to the file. Only its first `entry.size` bytes are wanted. */
  readonly mayGrow?: boolean;
}

/** Paths within it are relative byte strings. */
export class JobDirectory {
  /** Its host path without symbolic links, and its path as the job knows it. */
  readonly #roots: readonly [real: string, seen: string];
  readonly #user: JobUser | undefined;

  private constructor(roots: readonly [string, string], user: JobUser | undefined) {
    this.#roots = roots;
    this.#user = user;
  }

  /** @param root The attempt's directory, which the job cannot modify. It contains `path`. */
  static async at(path: string, root: string, user: JobUser | undefined): Promise<JobDirectory> {
    const real = join(await realpath(root), relative(root, path));
    return new JobDirectory([latin1Of(real), latin1Of(path)], user);
  }

  /**
   * Returns the files, directories and links that stay inside, parents first. Leaves out all other
   * entries and those that cannot be read. An entry for which `skips` is true is not even looked at.
   * With `only`, lists just that child and its tree. `isComplete` is false beyond the limits.
   */
  async list({
    skips,
    only,
  }: {
    skips?: (path: string) => boolean;
    only?: string | undefined;
  } = {}) {
    const found: FoundEntry[] = [];
    const directories = [""];
    let [count, isComplete] = [0, true];
    for (const directory of directories) {
      await this.#within(directory, async (anchor) => {
        const names = directory === "" && only !== undefined ? [only] : namesIn(anchor);
        for await (const name of names) {
          const path = joinPath(directory, name);
          if (skips?.(path) === true) continue;
          if (++count > maxEntries || path.length > maxPathBytes) {
            isComplete = false;
            return;
          }
          const each = await this.#describe(path, anchor.child(name)).catch(ifUnreadable);
          if (each !== undefined) found.push(each);
          if (each?.entry.kind === "directory") directories.push(path);
        }
      }).catch(ifUnreadable);
      if (!isComplete) break;
    }
    return { found, isComplete };
  }

  /** Opens a file that the caller closes. Returns undefined if it is no longer as it was found. */
  async open(found: FoundEntry): Promise<FileHandle | undefined> {
    const { path } = found.entry;
    const opened = await this.#within(path.includes("/") ? dirname(path) : "", (anchor) =>
      openOutput(anchor.child(basename(path)), this.#user),
    ).catch(ifUnreadable);
    if (opened === undefined) return undefined;
    const now = await opened.file.stat({ bigint: true });
    if (found.mayGrow ? hasContent(now, found) : stampOf(now) === found.stamp) return opened.file;
    await opened.file.close();
    return undefined;
  }

  async #describe(path: string, host: Buffer): Promise<FoundEntry | undefined> {
    const stat = await lstat(host, { bigint: true });
    const none = { size: 0, mtimeMs: 0, object: undefined, crc32: 0, target: undefined };
    const entry = { ...none, path, mode: Number(stat.mode) & 0o777 };
    if (stat.isDirectory()) return { entry: { ...entry, kind: "directory" }, stat, stamp: "/" };
    if (stat.isSymbolicLink()) {
      const link = await readlink(host, "latin1");
      // The directory has another path in each attempt.
      const root = this.#roots.find((each) => link.startsWith(`${each}/`));
      const target = root === undefined ? link : relative(dirname(join(root, path)), link) || ".";
      if (target.length > maxPathBytes || !staysInside(path, target)) return undefined;
      return { entry: { ...entry, kind: "symlink", target }, stat, stamp: `>${target}` };
    }
    const isOwn = this.#user === undefined || Number(stat.uid) === this.#user.uid;
    if (!stat.isFile() || !isOwn) return undefined;
    const mtimeMs = Math.min(Math.max(0, Number(stat.mtimeMs)), Number.MAX_SAFE_INTEGER);
    const file = { ...entry, kind: "file", size: Number(stat.size), mtimeMs } as const;
    return { entry: file, stat, stamp: stampOf(stat) };
  }

  async #within<T>(directory: string, use: (anchor: Anchor) => Promise<T>): Promise<T> {
    const anchor = await openAnchor(this.#roots[0], directory, "Cannot open");
    return use(anchor).finally(() => anchor.close());
  }
}

/**
 * Yields an open file's content, even if the file is renamed or removed meanwhile.
 * @throws WeirError `Stale` before the last chunk if the file is no longer as it was found
 */
export async function* contentOf(file: FileHandle, found: FoundEntry): AsyncGenerator<Uint8Array> {
  const { size } = found.entry;
  for (let offset = 0; offset < size;) {
    const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, size - offset));
    const { bytesRead } = await file.read(chunk, 0, chunk.length, offset);
    const now = await file.stat({ bigint: true });
    if (bytesRead === 0 || !hasContent(now, found))
      throw new WeirError("Stale", "Cannot save a file: it has changed meanwhile");
    offset += bytesRead;
    yield chunk.subarray(0, bytesRead);
  }
}

function hasContent(now: BigIntStats, { stat, mayGrow }: FoundEntry): boolean {
  if (mayGrow) return now.ino === stat.ino && now.size >= stat.size;
  return now.mtimeNs === stat.mtimeNs && now.size === stat.size;
}

function stampOf({ ino, size, mtimeNs, ctimeNs }: BigIntStats): string {
  return `${ino} ${size} ${mtimeNs} ${ctimeNs}`;
}

/** Ignores the errors that the job can cause. After any other, a listing would be wrong. */
function ifUnreadable(error: unknown): undefined {
  if (hasCode(error, "NotDirectory", "JobFailed")) return undefined;
  const { code = "" } = error as NodeJS.ErrnoException;
  if (["ENOENT", "ENOTDIR", "ELOOP", "EACCES", "EINVAL"].includes(code)) return undefined;
  throw error;
}

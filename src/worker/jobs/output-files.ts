/**
 * Lists and opens a finished job's output files, without letting the job exploit the worker's
 * privileges. Another process of the job's user may still be changing the files, so no symbolic
 * link is followed, and checks apply to open descriptors rather than to paths.
 */
import { constants } from "node:fs";
import { type FileHandle, lstat, open, opendir, readlink, realpath } from "node:fs/promises";
import { basename, dirname, join, relative } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { JobUser } from "../../lineage/runner.ts";
import type { OutputEntry } from "../../rpc/protocol/lineage/job-files.ts";
import { maxOutputFiles, staysInside } from "../../rpc/protocol/lineage/job-outputs.ts";
import { type Anchor, openAnchor } from "../../ufs/local/anchor.ts";
import { joinPath, latin1Of, textOf } from "../../ufs/paths.ts";

/** Limit on the total length of a directory's relative paths, which the worker holds in memory. */
const maxPathBytes = 64 * 1024 * 1024;

export interface OpenOutput {
  readonly file: FileHandle;
  readonly size: number;
  readonly mode: number;
  /** The Weir path, for messages. */
  readonly shown: string;
}

/**
 * Returns the target to publish for a link that leaves its directory output, or undefined if it may
 * not. Takes the link's host path and its target, as byte strings.
 */
export type OuterTarget = (at: string, link: string) => Promise<string | undefined>;

export function unusableOutput(shown: string, reason: string, cause?: unknown): WeirError {
  return new WeirError("JobFailed", `Cannot use the output "${shown}": ${reason}`, { cause });
}

/**
 * Opens a file whose parent directory the job cannot replace. The caller closes it.
 * @throws WeirError `JobFailed` unless it is a regular file owned by the job's user
 */
export async function openOutput(
  path: string | Buffer,
  user: JobUser | undefined,
  shown = path.toString(),
): Promise<OpenOutput> {
  // O_NONBLOCK prevents hanging on a FIFO.
  const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;
  const file = await open(path, flags).catch((cause: unknown) => {
    const isLink = (cause as NodeJS.ErrnoException).code === "ELOOP";
    throw unusableOutput(shown, isLink ? "it is a symbolic link" : "it cannot be opened", cause);
  });
  const stat = await file.stat();
  const isOwn = user === undefined || stat.uid === user.uid;
  if (stat.isFile() && isOwn) return { file, size: stat.size, mode: stat.mode & 0o7777, shown };
  await file.close();
  throw unusableOutput(
    shown,
    isOwn ? "it is not a regular file" : `it belongs to uid ${stat.uid}, not to the job`,
  );
}

async function modeOf(path: Buffer): Promise<number> {
  return (await lstat(path)).mode & 0o7777;
}

/** A directory output. Paths within it are relative byte strings. */
export class OutputDirectory {
  readonly #root: string;
  readonly #user: JobUser | undefined;
  readonly #shown: string;

  /** The directory's path as the job knew it. */
  readonly #seen: string;

  private constructor(root: string, seen: string, user: JobUser | undefined, shown: string) {
    this.#seen = seen;
    this.#root = root;
    this.#user = user;
    this.#shown = shown;
  }

  /** Takes the same arguments as `openOutput`. */
  static async at(path: string, user: JobUser | undefined, shown = path): Promise<OutputDirectory> {
    // Resolve the parent path, because the path to the scratch directory may contain symbolic
    // links.
    const root = join(await realpath(dirname(path)), basename(path));
    return new OutputDirectory(latin1Of(root), latin1Of(path), user, shown);
  }

  /**
   * Returns all entries sorted by path, which puts parents first.
   * @throws WeirError `JobFailed` for a special file, a link that leads out of the directory
   *   without an `outerTarget`, or over `max` files or other entries
   */
  async list(
    signal: AbortSignal,
    {
      max = maxOutputFiles,
      outerTarget,
    }: { max?: number; outerTarget?: OuterTarget | undefined } = {},
  ): Promise<OutputEntry[]> {
    const entries: OutputEntry[] = [];
    const counts = { file: 0, directory: 0, pathBytes: 0 };
    const directories = [""];
    for (const directory of directories) {
      signal.throwIfAborted();
      await this.#within(directory, async (anchor) => {
        for await (const entry of await opendir(anchor.self, {
          encoding: "latin1",
          bufferSize: 256,
        })) {
          const path = joinPath(directory, entry.name);
          const link = entry.isSymbolicLink()
            ? await readlink(anchor.child(entry.name), "latin1")
            : undefined;
          if (link === undefined && !entry.isFile() && !entry.isDirectory()) {
            const reason = "it is a special file, expected only files, directories and links";
            throw unusableOutput(this.#shownPath(path), reason);
          }
          const kind = entry.isFile() ? "file" : "directory";
          if (++counts[kind] > max) {
            throw this.#tooLarge(`${max} ${kind === "file" ? "files" : "directories and links"}`);
          }
          counts.pathBytes += path.length + (link?.length ?? 0);
          if (counts.pathBytes > maxPathBytes) throw this.#tooLarge("64 MiB of path names");
          if (entry.isDirectory()) directories.push(path);
          entries.push(
            link === undefined
              ? { path, kind, mode: await modeOf(anchor.child(entry.name)) }
              : { path, kind: "symlink", target: await this.#targetOf(path, link, outerTarget) },
          );
        }
      });
    }
    return entries.sort((one, other) => (one.path < other.path ? -1 : 1));
  }

  /** Returns the mode of the directory itself. */
  mode(): Promise<number> {
    return modeOf(Buffer.from(this.#root, "latin1"));
  }

  /** @throws WeirError as `openOutput` */
  open(path: string): Promise<OpenOutput> {
    return this.#within(path.includes("/") ? dirname(path) : "", (anchor) =>
      openOutput(anchor.child(basename(path)), this.#user, this.#shownPath(path)),
    );
  }

  /**
   * Returns the target to publish for a link. An absolute path into the directory becomes relative,
   * because the directory is temporary.
   */
  async #targetOf(path: string, link: string, outerTarget?: OuterTarget): Promise<string> {
    const root = [this.#seen, this.#root].find((each) => `${link}/`.startsWith(`${each}/`));
    const target = root === undefined ? link : relative(dirname(join(root, path)), link) || ".";
    if (staysInside(path, target)) return target;
    const outer = await outerTarget?.(join(this.#seen, path), link);
    if (outer !== undefined) return outer;
    const reason = `it is a symbolic link to "${textOf(link)}", expected a path that stays inside the output directory, or leads to a declared input or output; declare the file with --in, or copy it`;
    throw unusableOutput(this.#shownPath(path), reason);
  }

  async #within<T>(directory: string, use: (anchor: Anchor) => Promise<T>): Promise<T> {
    const refusal = (cause: unknown) =>
      unusableOutput(this.#shownPath(directory), "it cannot be read as a directory", cause);
    const anchor = await openAnchor(this.#root, directory, "Cannot open").catch(
      (cause: unknown) => {
        throw refusal(cause);
      },
    );
    try {
      return await use(anchor);
    } catch (error) {
      throw error instanceof WeirError ? error : refusal(error);
    } finally {
      await anchor.close();
    }
  }

  #tooLarge(limit: string): WeirError {
    const hint = "write fewer, larger files, or split the job";
    return unusableOutput(this.#shown, `it has more than ${limit}; ${hint}`);
  }

  #shownPath(path: string): string {
    return join(this.#shown, textOf(path));
  }
}

/**
 * A crash-consistent checkpoint of a LevelDB directory, taken without copying. Tables are immutable
 * and logs and the manifest are append-only, so an open handle and a length preserve each file.
 * Native LevelDB snapshots are unsafe to hold (see leveldb/write-order.ts).
 *
 * Chunk format: file name length (1) | file name | next bytes of that file
 */
import { type FileHandle, mkdir, open, readdir } from "node:fs/promises";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { syncPath } from "../../../lib/os/file-io.ts";
import { openFilesLimit } from "../../../lib/os/open-files-limit.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import { at, unreadable } from "../leveldb/check.ts";

const tableName = /^\d+\.(ldb|sst)$/;
const growingName = /^(CURRENT|MANIFEST-\d+|\d+\.log)$/;
/** Maximum file data per chunk. */
const chunkBytes = 256 * 1024;
/** Maximum number of concurrent open, stat or close calls. */
const filesAtOnce = 32;
/**
 * Fraction of the process's open file limit that checkpoints may use. The rest is kept free because
 * running out of file descriptors is fatal for LevelDB.
 */
const maxOpenPart = 1 / 2;

/** Number of files open or being opened by this thread's checkpoints. */
let openFiles = 0;
/**
 * Keeps unclosed checkpoints alive. Readers know only descriptor numbers, and would read unrelated
 * files if the garbage collector closed the handles.
 */
const openCheckpoints = new Set<Checkpoint>();

/** A checkpoint file whose descriptor any thread may use. */
export interface HeldFile {
  readonly name: string;
  readonly fd: number;
  /** The file's length when the checkpoint was taken. */
  readonly size: number;
}

export class Checkpoint {
  readonly #directory: string;
  readonly #handles = new Map<string, FileHandle>();
  #files: readonly HeldFile[] = [];

  private constructor(directory: string) {
    this.#directory = directory;
  }

  /**
   * Checkpoints an open database. `betweenWrites` must run its argument with writes paused.
   * @throws WeirError `Unavailable` if the open file limit is too low
   */
  static async take(
    directory: string,
    betweenWrites: (work: () => Promise<void>) => Promise<void>,
  ): Promise<Checkpoint> {
    const checkpoint = new Checkpoint(directory);
    openCheckpoints.add(checkpoint);
    try {
      await checkpoint.#take(betweenWrites);
      return checkpoint;
    } catch (thrown) {
      await checkpoint.close();
      if ((thrown as NodeJS.ErrnoException).code === "EMFILE") throw tooManyFiles(directory);
      throw toWeirError(thrown, `Cannot take a snapshot of "${directory}"`);
    }
  }

  /** The checkpoint's files, possibly including unfinished or obsolete ones. */
  get files(): readonly HeldFile[] {
    return this.#files;
  }

  /**
   * Yields the contents of all files in chunks, which are the same on every call. `damaged` creates
   * the error to throw if a read fails.
   */
  async *chunks(damaged: (reason: string) => Error): AsyncGenerator<Uint8Array, void, undefined> {
    for (const { name, size } of this.#files) {
      const handle = this.#handles.get(name)!;
      const head = Buffer.from([name.length, ...Buffer.from(name, "latin1")]);
      let offset = 0;
      do {
        const length = Math.min(chunkBytes, size - offset);
        const chunk = Buffer.allocUnsafe(head.length + length);
        head.copy(chunk);
        const { bytesRead } = await handle
          .read(chunk, head.length, length, offset)
          .catch((thrown: unknown) => {
            throw damaged(unreadable(name, thrown));
          });
        if (bytesRead < length) throw damaged(at(name, offset + bytesRead));
        yield chunk;
        offset += length;
      } while (offset < size);
    }
  }

  async close(): Promise<void> {
    openCheckpoints.delete(this);
    await this.#closeFiles([...this.#handles.keys()]);
  }

  async #take(betweenWrites: (work: () => Promise<void>) => Promise<void>): Promise<void> {
    // Open most files now, so that little remains to be done while writes are paused below.
    await this.#openAll();
    let growing: HeldFile[] = [];
    await betweenWrites(async () => {
      // A background compaction may still add and delete tables, but it updates the manifest before
      // deleting any. Repeat until the manifest and logs stop changing, so that we have opened
      // every table that the manifest lists.
      let before: HeldFile[];
      growing = await this.#statFiles(growingName);
      do {
        before = growing;
        await this.#openAll();
        growing = await this.#statFiles(growingName);
      } while (!isDeepStrictEqual(before, growing));
    });
    this.#files = [...growing, ...(await this.#statFiles(tableName))];
  }

  /** Opens all current database files and closes those that were deleted. */
  async #openAll(): Promise<void> {
    const names = new Set((await readdir(this.#directory)).filter(isDatabaseFile));
    await this.#closeFiles([...this.#handles.keys()].filter((name) => !names.has(name)));
    const missing = [...names].filter((name) => !this.#handles.has(name));
    const maxFiles = openFilesLimit() * maxOpenPart;
    await mapInBatches(missing, async (name) => {
      if (openFiles >= maxFiles) throw tooManyFiles(this.#directory);
      openFiles++;
      try {
        this.#handles.set(name, await open(join(this.#directory, name), "r"));
      } catch (thrown) {
        openFiles--;
        if ((thrown as NodeJS.ErrnoException).code !== "ENOENT") throw thrown;
      }
    });
  }

  #statFiles(kind: RegExp): Promise<HeldFile[]> {
    const held = [...this.#handles].filter(([name]) => kind.test(name));
    return mapInBatches(held, async ([name, handle]) => {
      return { name, fd: handle.fd, size: (await handle.stat()).size };
    });
  }

  async #closeFiles(names: readonly string[]): Promise<void> {
    await mapInBatches(names, async (name) => {
      const handle = this.#handles.get(name);
      if (!this.#handles.delete(name)) return;
      openFiles--;
      await handle!.close();
    });
  }
}

/**
 * Durably writes a checkpoint's files to a new directory, without verifying them.
 * @throws WeirError `Corrupt` if a chunk has an invalid file name
 */
export async function writeCheckpoint(
  directory: string,
  chunks: AsyncIterable<Uint8Array>,
): Promise<void> {
  await mkdir(directory);
  let last: { readonly name: string; readonly handle: FileHandle } | undefined;
  try {
    for await (const chunk of chunks) {
      const end = 1 + (chunk[0] ?? 0);
      const name = Buffer.from(chunk.subarray(1, end)).toString("latin1");
      if (!isDatabaseFile(name)) {
        const detail = `${JSON.stringify(name)} is not a database file`;
        throw new WeirError("Corrupt", `Cannot read a chunk of a snapshot: ${detail}`);
      }
      if (name !== last?.name) {
        await last?.handle.sync();
        await last?.handle.close();
        last = { name, handle: await open(join(directory, name), "a") };
      }
      await last.handle.appendFile(chunk.subarray(end));
    }
    await last?.handle.sync();
  } finally {
    await last?.handle.close();
  }
  await syncPath(directory);
}

function isDatabaseFile(name: string): boolean {
  return tableName.test(name) || growingName.test(name);
}

/** Maps items in concurrent batches. Lets the whole batch settle before rejecting. */
async function mapInBatches<T, R>(all: readonly T[], work: (each: T) => Promise<R>): Promise<R[]> {
  const results: R[] = [];
  for (let from = 0; from < all.length; from += filesAtOnce) {
    const begun = all.slice(from, from + filesAtOnce).map(work);
    await Promise.allSettled(begun);
    results.push(...(await Promise.all(begun)));
  }
  return results;
}

function tooManyFiles(directory: string): WeirError {
  return new WeirError(
    "Unavailable",
    `Cannot take a snapshot of "${directory}": too many open files; ` +
      "raise the limit of open files (ulimit -Hn, LimitNOFILE of systemd)",
  );
}

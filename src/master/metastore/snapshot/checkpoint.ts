/**
 * The files of a LevelDB as of one moment, held open: what a crash would have left then. Tables never change, and logs and the
 * manifest only grow, so a handle and a length keep each of them, whatever LevelDB writes and removes afterwards. Nothing is
 * copied to make one, and nothing is left of it when the process ends. (LevelDB's own snapshots must not be held: master/metastore/leveldb/write-order.ts.)
 *
 * A chunk of it, as masters ship them: length of a file's name (1) | name | the next bytes of that file
 */
import { type FileHandle, mkdir, open, readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import { syncDirectory } from "../current.ts";
import { at, unreadable } from "../leveldb/check.ts";

const tableName = /^\d+\.(ldb|sst)$/;
const growingName = /^(CURRENT|MANIFEST-\d+|\d+\.log)$/;
/** Of a file in one chunk. */
const chunkBytes = 256 * 1024;
/** Files that are opened, measured or closed in one turn of the event loop. */
const filesAtOnce = 32;
/** Of the files that the process may have open, all checkpoints take so many at most: a LevelDB that cannot open one ends its master. */
const maxOpenPart = 1 / 2;

/** Files that the checkpoints of this thread have open, or are opening. */
let openFiles = 0;

/** A file of a checkpoint, for any thread of the process. */
export interface HeldFile {
  readonly name: string;
  readonly fd: number;
  /** So much of it belongs to the checkpoint. */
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
   * The files of a database that is open. `betweenWrites` is to do some work while nothing is written to it: that is the moment.
   * @throws WeirError `Unavailable` where the process may not open so many files
   */
  static async take(
    directory: string,
    betweenWrites: (work: () => Promise<void>) => Promise<void>,
  ): Promise<Checkpoint> {
    const checkpoint = new Checkpoint(directory);
    try {
      await checkpoint.#take(betweenWrites);
      return checkpoint;
    } catch (thrown) {
      await checkpoint.close();
      if ((thrown as NodeJS.ErrnoException).code === "EMFILE") throw tooManyFiles(directory);
      throw toWeirError(thrown, `Cannot take a snapshot of "${directory}"`);
    }
  }

  /** Among them may be some that do not count: LevelDB had not finished them, or not removed them yet. */
  get files(): readonly HeldFile[] {
    return this.#files;
  }

  /** All files one after the other, in the same chunks each time. `damaged` makes the error for one that cannot be read. */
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
    await this.#letGo([...this.#handles.keys()]);
  }

  async #take(betweenWrites: (work: () => Promise<void>) => Promise<void>): Promise<void> {
    // Nearly all are opened before, so that writes wait for few.
    await this.#openAll();
    let growing: HeldFile[] = [];
    await betweenWrites(async () => {
      // Compactions go on. They remove a file only when the manifest says that it counts no more: while that stays as it is, all are there.
      let before: HeldFile[];
      growing = await this.#measured(growingName);
      do {
        before = growing;
        await this.#openAll();
        growing = await this.#measured(growingName);
      } while (!isDeepStrictEqual(before, growing));
    });
    this.#files = [...growing, ...(await this.#measured(tableName))];
  }

  /** Holds the files that are there now, and no others. */
  async #openAll(): Promise<void> {
    const names = new Set((await readdir(this.#directory)).filter(isOfDatabase));
    await this.#letGo([...this.#handles.keys()].filter((name) => !names.has(name)));
    const missing = [...names].filter((name) => !this.#handles.has(name));
    const maxFiles = (await openFilesLimit()) * maxOpenPart;
    await inTurns(missing, async (name) => {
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

  #measured(kind: RegExp): Promise<HeldFile[]> {
    const held = [...this.#handles].filter(([name]) => kind.test(name));
    return inTurns(held, async ([name, handle]) => {
      return { name, fd: handle.fd, size: (await handle.stat()).size };
    });
  }

  async #letGo(names: readonly string[]): Promise<void> {
    await inTurns(names, async (name) => {
      const handle = this.#handles.get(name);
      if (!this.#handles.delete(name)) return;
      openFiles--;
      await handle!.close();
    });
  }
}

/**
 * Makes a directory with the files of a checkpoint; durable when it resolves. Whether they are sound is not looked at.
 * @throws WeirError `Corrupt` for a chunk that is none of a checkpoint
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
      if (!isOfDatabase(name)) {
        const detail = `${JSON.stringify(name)} is no file of a database`;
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
  await syncDirectory(directory);
}

function isOfDatabase(name: string): boolean {
  return tableName.test(name) || growingName.test(name);
}

/** The results in order. Nothing is in flight any more when it rejects. */
async function inTurns<T, R>(all: readonly T[], work: (each: T) => Promise<R>): Promise<R[]> {
  const results: R[] = [];
  for (let from = 0; from < all.length; from += filesAtOnce) {
    const begun = all.slice(from, from + filesAtOnce).map(work);
    await Promise.allSettled(begun);
    results.push(...(await Promise.all(begun)));
  }
  return results;
}

/** Of this process (proc_pid_limits(5)); infinite where the system does not tell. */
async function openFilesLimit(): Promise<number> {
  const limits = await readFile("/proc/self/limits", "latin1").catch(() => "");
  return Number(/^Max open files +(\d+)/m.exec(limits)?.[1] ?? Number.POSITIVE_INFINITY);
}

function tooManyFiles(directory: string): WeirError {
  return new WeirError(
    "Unavailable",
    `Cannot take a snapshot of "${directory}": each of its files has to be open; ` +
      "raise the limit of open files (ulimit -Hn, LimitNOFILE of systemd)",
  );
}

/**
 * One directory of a tier: who may see it, the nonce that proves shared storage, and what it holds by name.
 *
 * Invariants
 * 1. The directory is 0700, the nonce 0600 and new at each start: who can read it shares the storage with this worker.
 * 2. At most one running worker of this machine uses a directory.
 * 3. All calls about files below it go through `call` and `openFile`: none waits for a disk without an end.
 */
import { createHash, randomBytes } from "node:crypto";
import { chmod, mkdir, open, readFile, rename, stat, statfs, writeFile } from "node:fs/promises";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Medium } from "../../rpc/protocol/namespace.ts";
import { DiskCalls, type DiskLimits, usualDiskLimits } from "../../lib/os/disk-calls.ts";
import { isDiskError, isFullDisk } from "../integrity/disk-errors.ts";
import { openGuarded, type TierFile } from "../../lib/os/guarded-file.ts";
import { MemoryFile } from "../../lib/os/memory-file.ts";
import { syncPath } from "../sync-path.ts";

/** Blocks that a disk does not give before it is given up. */
const maxReadErrors = 5;
const hanging = "its disk does not answer";

export class TierDirectory {
  readonly path: string;
  readonly medium: Medium;
  readonly nonce: string;
  /** Another one after each start of the machine: what was not synced before it may be gone. */
  readonly machineRun: number;
  readonly #lock: Server | undefined;
  readonly #calls: DiskCalls;
  /** Bytes that block files have here, reserved ones included. */
  usedBytes = 0;
  /** What block files can have here, by what its file system had free when it was last looked at, or was full. */
  #spaceBytes = Infinity;
  #device: number | undefined;
  #readErrors = 0;
  #failure: string | undefined;

  private constructor(
    options: Pick<TierDirectory, "path" | "medium" | "nonce" | "machineRun">,
    { lock, calls }: { readonly lock: Server | undefined; readonly calls: DiskCalls },
  ) {
    this.path = options.path;
    this.medium = options.medium;
    this.nonce = options.nonce;
    this.machineRun = options.machineRun;
    this.#lock = lock;
    this.#calls = calls;
  }

  /**
   * Where the disk fails or hangs, the directory is out of service from the start.
   * @throws WeirError `Busy` when another worker uses it, and what else the file system says
   */
  static async open(
    path: string,
    medium: Medium,
    machineRun: number,
    limits: DiskLimits = usualDiskLimits,
  ): Promise<TierDirectory> {
    const nonce = randomBytes(32).toString("hex");
    const calls = new DiskCalls(path, limits);
    let lock: Server | undefined;
    let failure: unknown;
    try {
      await calls.run(async () => {
        await mkdir(path, { recursive: true, mode: 0o700 });
        lock = await takeLock(path);
        await prepare(path, nonce);
      });
    } catch (error) {
      if (!isDiskError(error) && !calls.hangs) {
        lock?.close();
        throw error;
      }
      failure = error;
    }
    const directory = new TierDirectory({ path, medium, nonce, machineRun }, { lock, calls });
    directory.noteError(failure, "write");
    if (calls.hangs) directory.giveUp();
    return directory;
  }

  /** Why nothing is put here now: its disk fails, which is so until the next start, or hangs. */
  get failure(): string | undefined {
    return this.#failure ?? (this.hangs ? hanging : undefined);
  }

  /** Whether its disk does not answer: then no call about it begins, and all that lies here may come back. */
  get hangs(): boolean {
    return this.#calls.hangs || this.#failure === hanging;
  }

  /** Nothing is done here any more until the next start: it is not known what lies here, since the disk did not answer. */
  giveUp(): void {
    this.#failure ??= hanging;
  }

  /**
   * Does something with files below it; with `syncs` it may take longer.
   * @throws WeirError `Unavailable` when the disk hangs: it may be done yet, before anything else is; what the system says
   */
  async call<T>(action: () => Promise<T>, options?: { readonly syncs: boolean }): Promise<T> {
    this.#refuseGivenUp();
    return await (this.persistent ? this.#calls.run(action, options) : action());
  }

  /** @throws as `call`, and so does all that is done with the file. */
  async openFile(path: string, flags: "r" | "r+" | "w" | "w+"): Promise<TierFile> {
    this.#refuseGivenUp();
    return await (this.persistent
      ? openGuarded(this.#calls, path, flags)
      : open(path, flags, 0o600));
  }

  /** For who reads or writes a piece at a time: in memory nothing of it waits for another thread. @throws as `openFile` */
  async openForPieces(path: string, flags: "r" | "r+" | "w+"): Promise<TierFile> {
    if (this.persistent) return await this.openFile(path, flags);
    this.#refuseGivenUp();
    return new MemoryFile(path, flags);
  }

  #refuseGivenUp(): void {
    if (this.#failure !== hanging) return;
    const until = "its disk did not answer when the worker started; start it again";
    throw new WeirError("Unavailable", `Cannot use "${this.path}": ${until}`);
  }

  /** Calls `action` when the disk answers, which may be now; never where the directory was given up. */
  whenAnswering(action: () => void): void {
    if (this.#failure !== hanging) this.#calls.whenAnswering(action);
  }

  /** Bytes that may come here yet, others on the same disk aside; `Infinity` while that is not known. */
  get freeBytes(): number {
    return Math.max(0, this.#spaceBytes - this.usedBytes);
  }

  /** Which file system it is on, as far as it was looked at. */
  get device(): number | undefined {
    return this.#device;
  }

  /** Looks how much its file system has free. A disk that does not say it stays as it was known. */
  async look(): Promise<void> {
    try {
      const { device, freeBytes } = await this.call(() => this.fileSystem());
      this.#device = device;
      this.#spaceBytes = this.usedBytes + freeBytes;
    } catch (error) {
      this.noteError(error, "read");
    }
  }

  /** Counts what turns out to lie here since before the start. */
  found(bytes: number): void {
    this.usedBytes += bytes;
    this.#spaceBytes += bytes;
  }

  /** Takes note of what an access came to. A disk may lose a few sectors, but it has to write. */
  noteError(error: unknown, operation: "read" | "write"): void {
    // Only what goes makes room, until the next look.
    if (isFullDisk(error)) this.#spaceBytes = this.usedBytes;
    if (!isDiskError(error)) return;
    if (operation === "read" && ++this.#readErrors < maxReadErrors) return;
    this.#failure ??= toWeirError(error, `Cannot ${operation} files of "${this.path}"`).message;
  }

  get persistent(): boolean {
    return this.medium !== "MEM";
  }

  get blockFilesPath(): string {
    return join(this.path, "block-files");
  }

  /** Where files lie that cannot be served, until people remove them. */
  get asidePath(): string {
    return join(this.path, "quarantine");
  }

  dataPath(key: string): string {
    return join(this.path, "block-files", key);
  }

  /** The small text file `name`; `undefined` when there is none. */
  async readText(name: string): Promise<string | undefined> {
    try {
      return (await this.call(() => readFile(join(this.path, name), "utf8"))).trim();
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
      throw error;
    }
  }

  async writeText(name: string, text: string): Promise<void> {
    const file = join(this.path, name);
    const options = { mode: 0o600, flush: this.persistent };
    await this.call(() => writeFile(`${file}.new`, `${text}\n`, options), { syncs: true });
    await this.call(() => rename(`${file}.new`, file));
    if (this.persistent) await this.call(() => syncPath(this.path), { syncs: true });
  }

  /** Which file system it is on, how many bytes that has, and how many are free for us. */
  async fileSystem(): Promise<{ device: number; totalBytes: number; freeBytes: number }> {
    const [{ dev }, { blocks, bavail, bsize }] = await Promise.all([
      stat(this.path),
      statfs(this.path),
    ]);
    return { device: dev, totalBytes: blocks * bsize, freeBytes: bavail * bsize };
  }

  async close(): Promise<void> {
    await new Promise<void>((resolve) => {
      if (this.#lock === undefined) resolve();
      else this.#lock.close(() => resolve());
    });
  }
}

async function prepare(path: string, nonce: string): Promise<void> {
  await chmod(path, 0o700);
  for (const below of ["block-files", "quarantine"]) {
    await mkdir(join(path, below), { recursive: true, mode: 0o700 });
  }
  const file = join(path, "nonce");
  await writeFile(`${file}.new`, nonce, { mode: 0o600 });
  await rename(`${file}.new`, file);
}

/**
 * A socket of Linux's abstract namespace as a lock: it goes with its process, whatever ends that, and leaves no file.
 */
async function takeLock(path: string): Promise<Server | undefined> {
  if (process.platform !== "linux") return undefined;
  const { dev, ino } = await stat(path);
  const digest = createHash("sha256").update(`${dev}:${ino}`).digest("hex").slice(0, 32);
  const server = createServer((socket) => socket.destroy());
  await new Promise<void>((resolve, reject) => {
    server.once("error", (cause) => {
      reject(
        new WeirError("Busy", `Cannot use the tier directory "${path}": another worker uses it`, {
          cause,
        }),
      );
    });
    server.listen(`\0weir-tier-${digest}`, resolve);
  });
  server.unref();
  return server;
}

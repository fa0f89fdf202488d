/**
 * One directory of a tier: its lock, its nonce (a file with a random value), its free space and
 * disk health.
 *
 * Invariants
 * 1. The directory belongs to the worker's uid and has mode 0700. The nonce has mode 0600 and
 *    changes at each start, so reading it proves that a client shares this storage.
 * 2. At most one worker on this host uses the directory, even across containers.
 * 3. All file I/O goes through `call` or `openFile`, which enforce a timeout on disks.
 */
import { randomBytes } from "node:crypto";
import {
  chmod,
  lstat,
  mkdir,
  open,
  readFile,
  rename,
  rm,
  stat,
  statfs,
  writeFile,
} from "node:fs/promises";
import { dirname, join } from "node:path";
import { fileFormatVersion } from "../../lib/codec/format-version.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";
import { DiskCalls, type DiskLimits, defaultDiskLimits } from "../../lib/os/disk-calls.ts";
import { isDiskError, isFullDisk } from "./disk-errors.ts";
import { batched } from "./group-commit.ts";
import { countWrites, openGuarded, type TierFile } from "../../lib/os/guarded-file.ts";
import { MemoryFile } from "../../lib/os/memory-file.ts";
import { syncPath, ignoring } from "../../lib/os/file-io.ts";
import { Quarantine } from "./quarantine.ts";
import { checkFormatOf } from "./stored-format.ts";
import { type DirectoryLock, tryLockDirectory } from "../../lib/os/directory-lock.ts";

/** Read errors after which the directory is taken out of service. */
const maxReadErrors = 5;
/** A disk is reported as full if its free space is below both this value and 1 % of its size. */
const minFreeBytes = 64 * 1024 ** 2;
/** A block file has a data file and a sidecar, which is replaced through a temporary file. */
const minFreeInodes = 3;
const hanging = "its disk does not answer";

type Flags = "r" | "r+" | "w" | "w+";

export class TierDirectory {
  readonly path: string;
  readonly medium: Medium;
  readonly nonce: string;
  /**
   * Identifies the machine's current boot. Unsynced data that was written under another boot id may
   * have been lost, and must be verified.
   */
  readonly bootId: number;
  readonly quarantine = new Quarantine(this);
  readonly blockFilesPath: string;
  readonly #lock: DirectoryLock | undefined;
  readonly #calls: DiskCalls;
  /** Bytes used or reserved by block files. */
  usedBytes = 0;
  /** Bytes written to data files since the start. */
  writtenBytes = 0;
  /** Whether the file system was out of space or inodes when it was last measured. */
  isDiskFull = false;
  /** Free inodes when last measured. Undefined after ENOSPC, which does not say what ran out. */
  freeInodes: number | undefined = Infinity;
  /** Capacity for block files, as of the last statfs or ENOSPC. */
  #spaceBytes = Infinity;
  #device: number | undefined;
  #readErrors = 0;
  #failure: string | undefined;

  private constructor(
    options: Pick<TierDirectory, "path" | "medium" | "nonce" | "bootId">,
    { lock, calls }: { readonly lock: DirectoryLock | undefined; readonly calls: DiskCalls },
  ) {
    this.path = options.path;
    this.blockFilesPath = join(options.path, "block-files");
    this.medium = options.medium;
    this.nonce = options.nonce;
    this.bootId = options.bootId;
    this.#lock = lock;
    this.#calls = calls;
  }

  /**
   * Opens and locks a directory. On a failed or hung disk it starts out of service.
   * @throws WeirError `Busy` if another worker uses it; `PermissionDenied` if another user
   *   controls it; `NotSupported` for another format version; other file system errors propagate
   */
  static async open(
    path: string,
    medium: Medium,
    bootId: number,
    limits: DiskLimits = defaultDiskLimits,
  ): Promise<TierDirectory> {
    const nonce = randomBytes(32).toString("hex");
    const calls = new DiskCalls(path, limits);
    let lock: DirectoryLock | undefined;
    let failure: unknown;
    try {
      await calls.run(async () => {
        await makeOwnDirectory(path);
        lock = await takeLock(path);
        await prepare(path, nonce);
      });
    } catch (error) {
      if (!isDiskError(error) && !calls.hangs) {
        lock?.release();
        throw error;
      }
      failure = error;
    }
    const directory = new TierDirectory({ path, medium, nonce, bootId }, { lock, calls });
    directory.noteError(failure, "write");
    if (calls.hangs) directory.disableUntilRestart();
    return directory;
  }

  /** Why the directory is out of service. A failure lasts until restart; a hang may clear. */
  get failure(): string | undefined {
    return this.#failure ?? (this.hangs ? hanging : undefined);
  }

  /** Whether the disk is unresponsive. No new calls start, but its data may still be intact. */
  get hangs(): boolean {
    return this.#calls.hangs || this.#failure === hanging;
  }

  /**
   * Disables the directory until the worker restarts. Used when the disk hangs during startup,
   * before its block files have been scanned.
   */
  disableUntilRestart(): void {
    this.#failure ??= hanging;
  }

  /**
   * Runs file I/O under the disk timeout. Set `syncs` for an fsync, which gets a longer timeout.
   * @throws WeirError `Unavailable` on timeout. The I/O may still complete, and no new I/O starts
   *   until it does.
   */
  async call<T>(action: () => Promise<T>, options?: { readonly syncs: boolean }): Promise<T> {
    this.#requireEnabled();
    return await (this.persistent ? this.#calls.run(action, options) : action());
  }

  /** Makes the names of the block files durable. Concurrent calls share one fsync. */
  syncNames(): Promise<void> {
    return this.#syncNamesSoon(undefined);
  }

  readonly #syncNamesSoon = batched<undefined>(() =>
    this.call(() => syncPath(this.blockFilesPath), { syncs: true }),
  );

  /** Opens a file whose operations all time out and throw like `call`. */
  async openFile(path: string, flags: Flags): Promise<TierFile> {
    this.#requireEnabled();
    const file = this.persistent ? openGuarded(this.#calls, path, flags) : open(path, flags, 0o600);
    return this.#counted(await file, flags);
  }

  /** Calls `use` with a file from `openFile`, and closes it. */
  async withFile<T>(path: string, flags: Flags, use: (file: TierFile) => Promise<T>): Promise<T> {
    const file = await this.openFile(path, flags);
    return await use(file).finally(() => file.close());
  }

  /** Like `openFile`, for chunked I/O. Memory tiers bypass the thread pool. */
  async openForPieces(path: string, flags: Flags): Promise<TierFile> {
    if (this.persistent) return await this.openFile(path, flags);
    this.#requireEnabled();
    return this.#counted(new MemoryFile(path, flags), flags);
  }

  #counted(file: TierFile, flags: string): TierFile {
    return flags === "r" ? file : countWrites(file, (bytes) => (this.writtenBytes += bytes));
  }

  #requireEnabled(): void {
    if (this.#failure !== hanging) return;
    const reason = "its disk was unresponsive at startup; restart the worker";
    throw new WeirError("Unavailable", `Cannot use "${this.path}": ${reason}`);
  }

  /** Calls `action` as soon as the disk is responsive, unless the directory is disabled. */
  whenResponsive(action: () => void): void {
    if (this.#failure !== hanging) this.#calls.whenResponsive(action);
  }

  /** Free space, ignoring other directories on the same disk; `Infinity` until measured. */
  get freeBytes(): number {
    return Math.max(0, this.#spaceBytes - this.usedBytes);
  }

  /** The file system's device number, once measured. */
  get device(): number | undefined {
    return this.#device;
  }

  /** Measures free space. On error, the previous value remains. */
  async look(): Promise<void> {
    try {
      const { device, totalBytes, freeBytes, freeInodes } = await this.call(() =>
        this.fileSystem(),
      );
      this.#device = device;
      this.freeInodes = freeInodes;
      const hasInodes = freeInodes >= minFreeInodes;
      // Report the disk as full only below 1 % free. Eviction keeps 5 % free by default, so a
      // healthy cache that uses its whole disk never reaches this threshold.
      this.isDiskFull = !hasInodes || freeBytes < Math.min(minFreeBytes, totalBytes / 100);
      this.#spaceBytes = this.usedBytes + (hasInodes ? freeBytes : 0);
    } catch (error) {
      this.noteError(error, "read");
    }
  }

  /** Returns by how many inodes the disk falls short of `wanted`. Measures only if it may. */
  async missingInodes(wanted: number): Promise<number> {
    // `look` would end the pause after an ENOSPC that statfs cannot explain, such as a disk quota.
    this.freeInodes ??= await this.call(() => this.fileSystem()).then(
      ({ freeInodes }) => freeInodes,
      () => Infinity,
    );
    if (this.freeInodes < wanted) await this.look();
    return this.failure === undefined ? Math.max(0, wanted - (this.freeInodes ?? wanted)) : 0;
  }

  /**
   * Accounts for existing data found by the startup scan. It was already on the disk, so the free
   * space stays the same.
   */
  found(bytes: number): void {
    this.usedBytes += bytes;
    this.#spaceBytes += bytes;
  }

  /** Records an I/O error. A few read errors are tolerated, but a write error fails the disk. */
  noteError(error: unknown, operation: "read" | "write"): void {
    // After ENOSPC, treat the directory as full until free space is measured again.
    if (isFullDisk(error)) {
      this.#spaceBytes = this.usedBytes;
      this.freeInodes = undefined;
    }
    if (!isDiskError(error)) return;
    if (operation === "read" && ++this.#readErrors < maxReadErrors) return;
    this.#failure ??= toWeirError(error, `Cannot ${operation} files of "${this.path}"`).message;
  }

  get persistent(): boolean {
    return this.medium !== "MEM";
  }

  /** The quarantine directory, which holds unusable files for manual recovery. */
  get quarantinePath(): string {
    return join(this.path, "quarantine");
  }

  dataPath(key: string): string {
    return `${this.blockFilesPath}/${key}`;
  }

  /** Reads a small text file. Returns undefined if it does not exist. */
  async readText(name: string): Promise<string | undefined> {
    const text = this.call(() => readFile(join(this.path, name), "utf8"));
    return (await ignoring(text, "ENOENT"))?.trim();
  }

  /**
   * Replaces a small text file atomically. Memory tiers are synced too: that costs nothing on
   * tmpfs, and if the path is on a disk, a power loss could otherwise leave the file empty.
   */
  async writeText(name: string, text: string): Promise<void> {
    const file = join(this.path, name);
    const options = { mode: 0o600, flush: true };
    await this.call(() => writeFile(`${file}.new`, `${text}\n`, options), { syncs: true });
    await this.call(() => rename(`${file}.new`, file));
    await this.call(() => syncPath(this.path), { syncs: true });
  }

  /**
   * Replaces the content of an existing file in place, which needs no free space. That is atomic if
   * `text` has the old length, and fits in a disk sector.
   */
  async overwriteText(name: string, text: string, { sync }: { sync: boolean }): Promise<void> {
    const options = { flag: "r+", flush: sync };
    await this.call(() => writeFile(join(this.path, name), `${text}\n`, options), { syncs: sync });
  }

  /** Returns the file system's device number, size and available space. */
  async fileSystem() {
    const [{ dev }, { blocks, bavail, bsize, files, ffree }] = await Promise.all([
      stat(this.path),
      statfs(this.path),
    ]);
    // Some file systems, such as Btrfs, have no limit and report zeros.
    const freeInodes = files === 0 ? Infinity : ffree;
    return { device: dev, totalBytes: blocks * bsize, freeBytes: bavail * bsize, freeInodes };
  }

  async close(): Promise<void> {
    this.#lock?.release();
  }
}

/**
 * Creates a directory, or checks that the existing one belongs to this user. The check matters in a
 * world-writable place such as /dev/shm, where an attacker could create the directory or a parent
 * first, and later read or replace its contents.
 */
async function makeOwnDirectory(path: string): Promise<void> {
  const ownUid = process.geteuid?.();
  const foreign = (entry: string, uid: number) =>
    new WeirError(
      "PermissionDenied",
      `Cannot use the tier directory "${path}": "${entry}" belongs to user ${uid}. Hint: remove it, chown it, or choose another directory in worker.tiers`,
    );
  const make = async (entry: string): Promise<void> => {
    const parent = dirname(entry);
    if (parent === entry) return;
    await make(parent);
    await mkdir(entry, { recursive: true, mode: 0o700 });
    const { uid } = await lstat(entry);
    if (uid !== ownUid && uid !== 0 && ((await stat(parent)).mode & 0o002) !== 0)
      throw foreign(entry, uid);
  };
  await make(path);
  const { uid } = await stat(path);
  if (uid !== ownUid) throw foreign(path, uid);
}

async function prepare(path: string, nonce: string): Promise<void> {
  const hasVersion = (await checkFormatOf(path)) !== undefined;
  await chmod(path, 0o700);
  for (const below of ["block-files", "quarantine"]) {
    await makeOwnDirectory(join(path, below));
  }
  if (!hasVersion) await writePrivate(join(path, "format"), `${fileFormatVersion}\n`);
  // On a full disk, the new nonce needs the inode and the space of the old one.
  await rm(join(path, "nonce"), { force: true });
  await writePrivate(join(path, "nonce"), nonce);
}

async function writePrivate(file: string, text: string): Promise<void> {
  // Before the directory became private, another user may have planted a file or a link here.
  const planted = await lstat(`${file}.new`).catch(() => undefined);
  if (planted !== undefined && planted.uid !== process.geteuid?.()) await rm(`${file}.new`);
  await writeFile(`${file}.new`, text, { mode: 0o600 });
  await rename(`${file}.new`, file);
}

async function takeLock(path: string): Promise<DirectoryLock> {
  const lock = await tryLockDirectory(path);
  if (lock !== undefined) return lock;
  throw new WeirError(
    "Busy",
    `Cannot use the tier directory "${path}": another worker uses it. Hint: stop that worker, or give each its own directories in worker.tiers`,
  );
}

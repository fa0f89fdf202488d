/**
 * Short-circuit reads of leased block files, for dirty data and FUSE passthrough. A
 * worker counts as co-located if this process can read those directories, whatever its host name.
 *
 * Invariants
 * 1. Files are read only through descriptors opened under a block lease. Committed bytes never
 *    change and stay readable after an unlink. If the leases are lost, the descriptors are soon
 *    closed to free tier memory.
 * 2. At most `openFiles` descriptors are open, not counting those that `hold` has handed to
 *    callers. None is closed during a read.
 * 3. Idle files are released within seconds, because a lease prevents eviction and demotion.
 * 4. All reads are verified. A file that fails is closed and reported to its worker.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import { isJoinableSize } from "../../rpc/protocol/bulk-reads.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { LocalFile } from "../file-system.ts";
import { type MissedFile, reportReads } from "./rereads.ts";
import { openBlockFile } from "./shared-directory.ts";
import { type ChecksumSource, VerifiedBlockFile } from "./verified-block-file.ts";
import {
  callTimeoutMs,
  refusalMs,
  type ColocatedWorker,
  ColocatedWorkers,
  type ColocatedWorkersOptions,
} from "./colocated-workers.ts";

const openFiles = 256;
/**
 * How often to close unused block files and release their leases. A release can take two intervals,
 * and must happen before a writer that needs the space times out.
 */
const idleCheckMs = 2000;

/** Keeps a block file leased while its descriptor is used elsewhere, such as by the kernel. */
interface Hold {
  readonly blockFile: BlockFileId;
  readonly locations: readonly WorkerId[];
  readonly length: number;
  /** The entry that owns the lease; undefined while the worker is unreachable. */
  entry?: Entry | undefined;
  isOver: boolean;
}

interface Entry {
  readonly blockFile: BlockFileId;
  readonly worker: WorkerId;
  readonly shared: ColocatedWorker;
  /** Resolves with the open file, or with undefined if the data is not available locally. */
  readonly opened: Promise<VerifiedBlockFile | undefined>;
  /** The settled value of `opened`. */
  local: VerifiedBlockFile | undefined;
  /** The leased data file. */
  path: string;
  /** The file serves only passthrough, because stripes of it may be in a faster tier. */
  hasStripes?: boolean;
  /** `opened` is still pending. */
  isOpening: boolean;
  isDropped: boolean;
  /** Used since the last idle check. */
  wasUsed: boolean;
  retryAtMs: number;
  /** Callers that obtained the descriptor from `hold` and have not released it yet. */
  readonly holds: Set<Hold>;
}

/** The local file and range that a worker returns with a lease. */
type Address = NonNullable<Infer<typeof workerApi.leaseBlockFile.response>["address"]>;

type Checks = Pick<ChecksumSource, "fetch" | "onFailure">;

export class LocalStorage {
  readonly sharing: ColocatedWorkers;
  readonly #clock: Clock;
  readonly #logger: Logger;
  /** The open block files by name, least recently used first. */
  readonly #entries = new Map<string, Entry>();
  /** The large immutable files whose last open found no file that a worker had verified. */
  readonly #missed = lru<InodeId, Omit<MissedFile, "workers">>(4096);
  #stopLooking: (() => void) | undefined;
  #closed = false;

  constructor(options: Omit<ColocatedWorkersOptions, "onLost">) {
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.sharing = new ColocatedWorkers({
      ...options,
      onLost: (connection) => {
        for (const [name, entry] of this.#entries) {
          if (entry.shared.connection === connection) this.#drop(name, entry);
        }
      },
    });
  }

  /** Returns the block file if it is open and the best source. Synchronous, for the hot path. */
  opened(blockFile: BlockFileId): VerifiedBlockFile | undefined {
    if (this.#entries.size === 0) return undefined;
    const name = blockFileName(blockFile);
    return this.#entries.get(name)?.hasStripes === true ? undefined : this.#use(name)?.local;
  }

  /** Opens a block file with at least `length` bytes on a co-located worker in `locations`. */
  async open(
    blockFile: BlockFileId,
    locations: readonly WorkerId[],
    length: number,
    { promote }: { readonly promote?: boolean | undefined } = {},
  ): Promise<VerifiedBlockFile | undefined> {
    if (this.#closed) return undefined;
    const name = blockFileName(blockFile);
    const known = this.#use(name);
    if (known !== undefined) {
      const local = await known.opened;
      if (local !== undefined && local.length >= length) {
        this.#entries.delete(name);
        this.#entries.set(name, known);
        return local;
      }
      if (this.#clock.monotonicMs() < known.retryAtMs && this.#entries.get(name) === known) {
        return undefined;
      }
      this.#drop(name, known);
    }
    /** The cache entry from the last worker tried, whose replica was missing or too short. */
    let previous: Entry | undefined;
    for (const worker of new Set(locations)) {
      const shared = await this.sharing.prove(worker);
      if (shared === undefined) continue;
      if (previous !== undefined) this.#drop(name, previous);
      const raced = this.#entries.get(name);
      if (raced !== undefined) {
        const local = await raced.opened;
        return local !== undefined && local.length >= length ? local : undefined;
      }
      const opening = this.#open(blockFile, worker, shared, promote);
      previous = this.#entries.get(name);
      const local = await opening;
      if (local !== undefined && local.length >= length) return local;
    }
    return undefined;
  }

  /**
   * Opens a block file of exactly `length` bytes and keeps it leased until released. Returns
   * undefined if there is none, or if it cannot be verified quickly.
   */
  async hold(
    blockFile: BlockFileId,
    locations: readonly WorkerId[],
    length: number,
    { isImmutable = false }: { readonly isImmutable?: boolean | undefined } = {},
  ): Promise<Omit<LocalFile, "version"> | undefined> {
    const mayBePrepared = isImmutable && isJoinableSize(length);
    if (mayBePrepared) this.#missed.set(blockFile.inode, { blockFile, size: length });
    else this.#missed.delete(blockFile.inode);
    // A join may have made the file since a worker said that it has none.
    const known = this.#entries.get(blockFileName(blockFile));
    if (known?.isOpening === false && known.local === undefined) known.retryAtMs = -Infinity;
    const hold: Hold = { blockFile, locations, length, isOver: false };
    const local = await this.#take(hold);
    if (local === undefined) return undefined;
    const release = () => {
      hold.isOver = true;
      hold.entry?.holds.delete(hold);
    };
    const ino = await local.file.idIfEndsAt(length).catch(() => undefined);
    const isIntact =
      ino !== undefined &&
      hold.entry !== undefined &&
      (await this.#mayPass(hold.entry, ino, mayBePrepared));
    // The descriptor is closed if the lease was lost during the verification.
    if (!isIntact || hold.entry?.local !== local) {
      release();
      return undefined;
    }
    return {
      descriptor: local.file.descriptor,
      replica: `${hold.entry.shared.id}/${ino}`,
      release,
    };
  }

  /**
   * Call when a handle has read `bytes` of a file in all. If `hold` had found that file unprepared,
   * tells the worker that has its block file, or else the first co-located one of `near`.
   */
  async noteReads(inode: InodeId, bytes: number, near: readonly WorkerId[]): Promise<void> {
    const missed = this.#missed.get(inode);
    if (missed === undefined) return;
    const entry = this.#entries.get(blockFileName(missed.blockFile));
    const workers = entry?.local === undefined ? near : [entry.worker, ...near];
    await reportReads(this.sharing, { ...missed, workers }, bytes).catch((error: unknown) => {
      this.#logger.debug({ inode, error: String(error) }, "failed to prepare passthrough");
    });
  }

  /** Returns whether an open file is verified, by its worker or else here and now. */
  async #mayPass(entry: Entry, fileId: number, mayBePrepared: boolean): Promise<boolean> {
    const { blockFile, path, shared, local } = entry;
    if (mayBePrepared) {
      const request = { blockFile, path, fileId };
      const { verdict, hasStripes } = await shared.connection
        .call(workerApi.checkPassthrough, request, { deadlineMs: callTimeoutMs })
        .catch(() => ({ verdict: "unverified", hasStripes: false }));
      entry.hasStripes = hasStripes;
      if (verdict !== "unverified") {
        this.#missed.delete(blockFile.inode);
        return verdict === "verified";
      }
      if (hasStripes) return false;
    }
    return await local!.verifyAll().catch(() => false);
  }

  /** Whether this process reads the worker's storage directly. */
  async shares(worker: WorkerId): Promise<boolean> {
    return (await this.sharing.prove(worker)) !== undefined;
  }

  /** Like `shares`, but returns the cached result without contacting the worker. */
  sharesNow(worker: WorkerId): boolean {
    return this.sharing.isProven(worker);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#stopLooking?.();
    this.sharing.close();
    const entries = [...this.#entries.values()];
    this.#entries.clear();
    await Promise.all(entries.map(async (entry) => (await entry.opened)?.file.retire()));
  }

  /** Takes a lease on a block file and opens it. If that fails, it is not retried for a while. */
  async #open(
    { inode, writeId }: BlockFileId,
    worker: WorkerId,
    shared: ColocatedWorker,
    promote: boolean | undefined,
  ): Promise<VerifiedBlockFile | undefined> {
    const blockFile = { inode, writeId };
    const name = blockFileName(blockFile);
    const { connection } = shared;
    const checks: Checks = {
      fetch: async (blockIndex) => {
        const request = { blockFile, blockIndex };
        return (await this.#call(connection, workerApi.blockChecksums, request))?.block;
      },
      onFailure: async (blockIndex, offset) => {
        if (entry.isDropped) return;
        this.#drop(name, entry);
        // Wait for the worker's verdict, so that the next lease is of an intact replica.
        const request = { blockFile, blockIndex, offset };
        await connection
          .call(workerApi.verifyBlock, request, { deadlineMs: callTimeoutMs })
          .catch(() => undefined);
      },
    };
    const leasing = this.#call(connection, workerApi.leaseBlockFile, { blockFile, promote });
    const entry: Entry = {
      blockFile,
      worker,
      shared,
      path: "",
      opened: leasing.then((lease) => {
        const address = lease?.address;
        entry.path = address?.path ?? "";
        if (address !== undefined) shared.leased.add(blockFileName(blockFile));
        return this.#openAt(shared, address, checks);
      }),
      local: undefined,
      isOpening: true,
      isDropped: false,
      wasUsed: true,
      holds: new Set(),
      retryAtMs: this.#clock.monotonicMs() + refusalMs,
    };
    this.#entries.set(name, entry);
    entry.local = await entry.opened;
    entry.isOpening = false;
    if (entry.local === undefined) void this.#release(entry);
    this.#evict();
    this.#scheduleIdleCheck();
    return entry.local;
  }

  async #call<Request, Response>(
    connection: ColocatedWorker["connection"],
    method: Method<Request, Response>,
    request: Request,
  ): Promise<Response | undefined> {
    try {
      return await connection.call(method, request, { deadlineMs: callTimeoutMs });
    } catch (error) {
      this.#logger.debug({ request, error: String(error) }, `${method.name} failed`);
      if (hasCode(error, "Unavailable", "DeadlineExceeded")) this.sharing.forget(connection);
      return undefined;
    }
  }

  async #openAt(
    shared: ColocatedWorker,
    address: Address | undefined,
    checks: Checks,
  ): Promise<VerifiedBlockFile | undefined> {
    if (address === undefined) return undefined;
    const { path, offset, length, firstBlock, blockSizeBytes } = address;
    const directory = shared.directoryOf(path);
    if (directory === undefined || blockSizeBytes === 0) return undefined;
    const range = { base: offset, length };
    const unverified = await openBlockFile(directory, path, range).catch(() => undefined);
    if (unverified === undefined) return undefined;
    shared.leases++;
    this.sharing.renewAfter(shared, address.leaseMs / 3);
    const source = { base: 0, length, firstBlock, blockSizeBytes, clock: this.#clock, ...checks };
    return new VerifiedBlockFile(unverified, source);
  }

  /**
   * Opens a block file that a reader still needs, wherever it is stored now, and takes a lease on
   * it.
   */
  async #take(hold: Hold): Promise<VerifiedBlockFile | undefined> {
    const { blockFile, locations, length } = hold;
    const local = await this.open(blockFile, locations, length);
    const entry = this.#entries.get(blockFileName(blockFile));
    if (local === undefined || entry?.local !== local || hold.isOver) return undefined;
    // Do not pass a file of another container to the kernel. The kernel could keep it open after
    // the container has exited, which would keep the volume from being unmounted.
    if (entry.shared.isInContainer) return undefined;
    entry.holds.add(hold);
    hold.entry = entry;
    return local;
  }

  #takeAgain(hold: Hold): void {
    hold.entry = undefined;
    this.#clock.after(refusalMs, () => {
      if (this.#closed || hold.isOver) return;
      void this.#take(hold)
        .catch(() => undefined)
        .then((local) => {
          if (local === undefined && !hold.isOver) this.#takeAgain(hold);
        });
    });
  }

  #use(name: string): Entry | undefined {
    const entry = this.#entries.get(name);
    if (entry !== undefined) entry.wasUsed = true;
    return entry;
  }

  #scheduleIdleCheck(): void {
    if (this.#closed || this.#entries.size === 0) return;
    this.#stopLooking ??= this.#clock.after(idleCheckMs, () => {
      this.#stopLooking = undefined;
      for (const [name, entry] of this.#entries) {
        if (!entry.wasUsed && !isBusy(entry)) this.#drop(name, entry);
        entry.wasUsed = isBusy(entry);
      }
      const workers = new Set([...this.#entries.values()].map(({ shared }) => shared));
      for (const shared of workers) void this.#yieldIfFull(shared);
      this.#scheduleIdleCheck();
    });
  }

  /**
   * Releases our leases if the worker is full, so that it can evict those files. One long read
   * could otherwise pin a whole tier.
   */
  async #yieldIfFull(shared: ColocatedWorker): Promise<void> {
    const asking = shared.connection.call(workerApi.status, {}, { deadlineMs: callTimeoutMs });
    if ((await asking.catch(() => undefined))?.isFull !== true) return;
    for (const [name, entry] of this.#entries) {
      if (entry.shared === shared && !isBusy(entry)) this.#drop(name, entry);
    }
  }

  #evict(): void {
    if (this.#entries.size <= openFiles) return;
    for (const [name, entry] of this.#entries) {
      if (entry.holds.size > 0) continue;
      this.#drop(name, entry);
      return;
    }
  }

  #drop(name: string, entry: Entry): void {
    if (this.#entries.get(name) === entry) this.#entries.delete(name);
    if (entry.isDropped) return;
    entry.isDropped = true;
    // The worker was lost, but the file is still in use. Lease it again when the worker returns.
    for (const hold of entry.holds) this.#takeAgain(hold);
    void entry.opened.then(async (local) => {
      if (local === undefined) return;
      await local.file.retire();
      entry.shared.leases--;
      await this.#release(entry);
    });
  }

  /** Releases a block file's lease, unless another entry uses the same block file. */
  async #release({ shared, blockFile }: Entry): Promise<void> {
    if (!(await this.sharing.isHeld(shared))) return;
    const { inode, writeId } = blockFile;
    for (const { shared: at, blockFile, isOpening, local } of this.#entries.values()) {
      const isSame = at === shared && blockFile.inode === inode && blockFile.writeId === writeId;
      if (isSame && (isOpening || local)) return;
    }
    if (!shared.leased.delete(blockFileName(blockFile))) return;
    const request = { blockFiles: [{ inode, writeId }] };
    await shared.connection
      .call(workerApi.releaseBlockFiles, request, { deadlineMs: callTimeoutMs })
      .catch(() => undefined);
  }
}

function isBusy({ isOpening, holds }: Entry): boolean {
  return isOpening || holds.size > 0;
}

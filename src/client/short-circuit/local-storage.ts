/**
 * Short circuit: reading block files straight from the tier's files, where this process can read the nonce of the tier.
 * Whether storage is shared is never decided by a host name.
 *
 * Invariants
 * 1. A file is read only through a descriptor that was opened under a block lease: published bytes never change, and what
 *    is unlinked stays readable through it. Where the leases are lost the descriptors are given up soon after, so that
 *    nobody's memory is held.
 * 2. At most `openFiles` descriptors are open beside those that are held; none is closed while a read of it is in flight.
 * 3. What nobody reads or holds is let go within seconds: under a lease it can neither be evicted nor sink to another tier.
 */
import type { Clock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import { openGuarded } from "../../lib/os/guarded-file.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { MemoryFile, smallFileBytes } from "../../lib/os/memory-file.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { type BlockRead, type BlockFileId, blockFileName } from "../../blocks/types.ts";
import type { Method } from "../../rpc/transport/method.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { LocalFile } from "../file-system.ts";
import { LocalBlockFile, type LocalFileHandle } from "./local-block-file.ts";
import {
  callTimeoutMs,
  refusalMs,
  type SharedDirectory,
  type SharedWorker,
  SharedWorkers,
  type SharedWorkersOptions,
} from "./colocated-workers.ts";

const openFiles = 256;
/** A file is let go when nobody has used it from one look to the next: twice this is less than a writer waits for room. */
const idleLookMs = 2000;

/** A block of a file that a store has. */
export interface StoredBlock
  extends Pick<BlockRead, "blockFile" | "blockIndex" | "blockLength" | "promote"> {
  readonly ufs: NonNullable<BlockRead["ufs"]>;
  /** Workers that have it. */
  readonly locations: readonly WorkerId[];
}

/** A block file whose file somebody uses beyond what this process does with it. */
interface Hold {
  readonly blockFile: BlockFileId;
  readonly locations: readonly WorkerId[];
  readonly length: number;
  /** Whose lease keeps it in its place; undefined while its worker is away. */
  entry?: Entry | undefined;
  isOver: boolean;
}

interface Entry {
  readonly blockFile: BlockFileId;
  readonly shared: SharedWorker;
  /** Undefined when the block file, or the block, is not here. */
  readonly opened: Promise<LocalBlockFile | undefined>;
  /** The settled value of `opened`. */
  local: LocalBlockFile | undefined;
  /** It is not settled. */
  isOpening: boolean;
  isDropped: boolean;
  /** Since the last look for idle ones. */
  wasUsed: boolean;
  retryAtMs: number;
  /** Who uses the file in ways that are not seen here. */
  readonly holds: Set<Hold>;
  /** The worker is asked how far the block is there by now. */
  growing?: Promise<boolean> | undefined;
}

/** Where a worker says that bytes are. */
type Address = NonNullable<Infer<typeof workerApi.leaseBlockFile.response>["address"]>;

export class LocalStorage {
  readonly sharing: SharedWorkers;
  readonly #clock: Clock;
  readonly #logger: Logger;
  /** Name of a block file or of a block → its state, in the order of last use. */
  readonly #entries = new Map<string, Entry>();
  #stopLooking: (() => void) | undefined;
  #closed = false;

  constructor(options: Omit<SharedWorkersOptions, "onLost">) {
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.sharing = new SharedWorkers({
      ...options,
      onLost: (connection) => {
        for (const [name, entry] of this.#entries) {
          if (entry.shared.connection === connection) this.#drop(name, entry);
        }
      },
    });
  }

  /** The block file if it is open already: no waiting on the hot path. */
  opened(blockFile: BlockFileId): LocalBlockFile | undefined {
    return this.#use(blockFileName(blockFile))?.local;
  }

  /**
   * The block file as a local file with at least `length` bytes, or undefined where no worker of `locations` shares its
   * storage with this process.
   */
  async open(
    blockFile: BlockFileId,
    locations: readonly WorkerId[],
    length: number,
    { promote }: { readonly promote?: boolean | undefined } = {},
  ): Promise<LocalBlockFile | undefined> {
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
    /** Of the worker before, which had too little. */
    let inVain: Entry | undefined;
    for (const worker of new Set(locations)) {
      const shared = await this.sharing.prove(worker);
      if (shared === undefined) continue;
      if (inVain !== undefined) this.#drop(name, inVain);
      const raced = this.#entries.get(name);
      if (raced !== undefined) {
        const local = await raced.opened;
        return local !== undefined && local.length >= length ? local : undefined;
      }
      const { inode, writeId } = blockFile;
      const opening = this.#open(name, blockFile, shared, () =>
        this.#ask(shared, workerApi.leaseBlockFile, { blockFile: { inode, writeId }, promote }),
      );
      inVain = this.#entries.get(name);
      const local = await opening;
      if (local !== undefined && local.length >= length) return local;
    }
    return undefined;
  }

  /**
   * A block file of `length` bytes and no more, whose file stays open and under its lease until it is released. Undefined where there
   * is none, or somebody may still write to it.
   */
  async hold(
    blockFile: BlockFileId,
    locations: readonly WorkerId[],
    length: number,
  ): Promise<Omit<LocalFile, "version"> | undefined> {
    const hold: Hold = { blockFile, locations, length, isOver: false };
    const local = await this.#take(hold);
    if (local === undefined) return undefined;
    const release = () => {
      hold.isOver = true;
      hold.entry?.holds.delete(hold);
    };
    if (!(await local.endsAt(length).catch(() => false))) {
      release();
      return undefined;
    }
    return { descriptor: local.descriptor, release };
  }

  /** The block if it is open already, though maybe not all of it is there. */
  openedBlock(block: BlockName): LocalBlockFile | undefined {
    return this.#use(blockName(block))?.local;
  }

  /**
   * A block as a local file with at least its first `end` bytes, for who reads on in it: where it is missing, `worker` loads it,
   * and its file is read as it grows; with `end` 0 only if it has little else to load. Undefined where the worker's storage is
   * not shared, or does not take the block.
   */
  async openBlock(
    block: StoredBlock,
    worker: WorkerId,
    end: number,
  ): Promise<LocalBlockFile | undefined> {
    const name = blockName(block);
    const { blockFile, blockIndex, blockLength, ufs, promote } = block;
    const { inode, writeId } = blockFile;
    const from = block.locations.filter((each) => each !== worker);
    const request = { blockFile: { inode, writeId }, blockIndex, blockLength, ufs, from, promote };
    const shared = await this.sharing.prove(worker);
    if (shared === undefined) return undefined;
    const leaseTo = (min: number) =>
      this.#ask(shared, workerApi.leaseBlock, { ...request, end: min });
    while (!this.#closed) {
      const known = this.#use(name);
      const local = await (known?.opened ??
        this.#open(name, blockFile, shared, () => leaseTo(end), end === 0 ? 0 : refusalMs));
      if (local !== undefined && local.length >= end) return local;
      if (known === undefined) {
        if (local === undefined) return undefined;
      } else if (local === undefined) {
        if (this.#clock.monotonicMs() < known.retryAtMs) return undefined;
        this.#drop(name, known);
      } else {
        // One question at a time, for any more than is there: the answer may do for all who wait.
        known.growing ??= this.#grow(name, known, () => leaseTo(local.length + 1));
        if (!(await known.growing)) return undefined;
      }
    }
    return undefined;
  }

  /** Whether this process reads the worker's storage directly. */
  async shares(worker: WorkerId): Promise<boolean> {
    return (await this.sharing.prove(worker)) !== undefined;
  }

  /** The same as far as it was asked before: false where it is not known. */
  sharesNow(worker: WorkerId): boolean {
    return this.sharing.isProven(worker);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#stopLooking?.();
    this.sharing.close();
    const entries = [...this.#entries.values()];
    this.#entries.clear();
    await Promise.all(entries.map(async (entry) => (await entry.opened)?.retire()));
  }

  /** Takes a lease and opens what it is for. Where there is none, nobody asks again for `refusedMs`. */
  async #open(
    name: string,
    blockFile: BlockFileId,
    shared: SharedWorker,
    lease: () => Promise<Address | undefined>,
    refusedMs = refusalMs,
  ): Promise<LocalBlockFile | undefined> {
    const entry: Entry = {
      blockFile,
      shared,
      opened: lease().then((address) => {
        if (address !== undefined) shared.leased.add(blockFileName(blockFile));
        return this.#openAt(shared, address);
      }),
      local: undefined,
      isOpening: true,
      isDropped: false,
      wasUsed: true,
      holds: new Set(),
      retryAtMs: this.#clock.monotonicMs() + refusedMs,
    };
    this.#entries.set(name, entry);
    entry.local = await entry.opened;
    entry.isOpening = false;
    if (entry.local === undefined) void this.#release(entry);
    this.#evict();
    this.#lookForIdleLater();
    return entry.local;
  }

  /** Learns how far a block is there by now; false when the file that is open does not get the rest. */
  async #grow(
    name: string,
    entry: Entry,
    lease: () => Promise<Address | undefined>,
  ): Promise<boolean> {
    const address = await lease();
    entry.growing = undefined;
    const { local } = entry;
    if (address === undefined || local === undefined || address.fileId !== local.fileId) {
      this.#drop(name, entry);
      return false;
    }
    local.length = address.length;
    return true;
  }

  /** Where the worker says that the bytes are; undefined when they are not here, or it does not answer. */
  async #ask<Request>(
    { connection }: SharedWorker,
    method: Method<Request, { readonly address: Address | undefined }>,
    request: Request,
  ): Promise<Address | undefined> {
    try {
      return (await connection.call(method, request, { deadlineMs: callTimeoutMs })).address;
    } catch (error) {
      this.#logger.debug({ request, error: String(error) }, "no block lease");
      if (hasCode(error, "Unavailable", "DeadlineExceeded")) this.sharing.forget(connection);
      return undefined;
    }
  }

  async #openAt(
    shared: SharedWorker,
    address: Address | undefined,
  ): Promise<LocalBlockFile | undefined> {
    if (address === undefined) return undefined;
    const { path, offset, length, fileId } = address;
    const directory = shared.directoryOf(path);
    if (directory === undefined) return undefined;
    const file = await openIn(directory, address).catch(() => undefined);
    if (file === undefined) return undefined;
    const found = fileId === undefined ? undefined : await file.stat().catch(() => undefined);
    if (found?.ino !== fileId) {
      await file.close();
      return undefined;
    }
    shared.leases++;
    this.sharing.renewAfter(shared, address.leaseMs / 3);
    const { inMemory } = directory;
    return new LocalBlockFile(file, { base: offset, length, fileId, inMemory });
  }

  /** Puts a file that is held under a lease, as it lies now. */
  async #take(hold: Hold): Promise<LocalBlockFile | undefined> {
    const { blockFile, locations, length } = hold;
    const local = await this.open(blockFile, locations, length);
    const entry = this.#entries.get(blockFileName(blockFile));
    if (local === undefined || entry?.local !== local || hold.isOver) return undefined;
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

  #lookForIdleLater(): void {
    if (this.#closed || this.#entries.size === 0) return;
    this.#stopLooking ??= this.#clock.after(idleLookMs, () => {
      this.#stopLooking = undefined;
      for (const [name, entry] of this.#entries) {
        if (!entry.wasUsed && !isBusy(entry)) this.#drop(name, entry);
        entry.wasUsed = isBusy(entry);
      }
      const workers = new Set([...this.#entries.values()].map(({ shared }) => shared));
      for (const shared of workers) void this.#yieldIfFull(shared);
      this.#lookForIdleLater();
    });
  }

  /** Returns leases to a worker that refuses writes: one long read may lease a whole tier. */
  async #yieldIfFull(shared: SharedWorker): Promise<void> {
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
    // The worker was lost. Who uses the file goes on, so it is to stay where it is once the worker is there again.
    for (const hold of entry.holds) this.#takeAgain(hold);
    void entry.opened.then(async (local) => {
      if (local === undefined) return;
      await local.retire();
      entry.shared.leases--;
      await this.#release(entry);
    });
  }

  /** Gives the lease of a block file back, unless another entry is of the same one: it is one for all of it. */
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

/** A small block file in memory is opened and closed at once: another thread would take longer to begin. */
async function openIn(
  { inMemory, calls }: SharedDirectory,
  { path, length, fileId }: Address,
): Promise<LocalFileHandle> {
  // Of one block, which comes with the id of its file, the rest is not known.
  const isSmall = fileId === undefined && length <= smallFileBytes;
  return inMemory && isSmall ? new MemoryFile(path) : await openGuarded(calls, path, "r");
}

type BlockName = Pick<BlockRead, "blockFile" | "blockIndex">;

function blockName({ blockFile, blockIndex }: BlockName): string {
  return `${blockFileName(blockFile)}.${String(blockIndex)}`;
}

function isBusy({ isOpening, growing, holds }: Entry): boolean {
  return isOpening || growing !== undefined || holds.size > 0;
}

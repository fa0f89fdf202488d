/**
 * Reads small files directly from the storage of a worker on this machine, with one `pread` and no
 * RPC, using locations that were fetched in advance.
 *
 * No leases are taken. A program that reads a data set in random order would need a lease on every
 * file the whole time, which would block eviction and compaction. So a location may be stale.
 *
 * Invariants
 * 1. Every read verifies the checksum of the whole file. After a mismatch or an error the location
 *    is forgotten, and the caller falls back to a normal read.
 * 2. Descriptors are closed within `sweepMs`, so that the space of deleted files can be freed.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { checksumOfChecksums, chunkChecksumsOf } from "../../lib/codec/chunk-checksums.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { callTimeoutMs, type ColocatedWorker } from "../short-circuit/colocated-workers.ts";
import { LocalBlockFile } from "../short-circuit/local-block-file.ts";
import { openForReading, type SharedDirectory } from "../short-circuit/shared-directory.ts";
import type { SmallFile } from "./small-file.ts";

/** Maximum number of cached file locations. Each takes about 150 bytes of memory. */
const maxLocations = 500_000;
const maxDescriptors = 256;
const sweepMs = 2000;
const callOptions = { deadlineMs: callTimeoutMs };

interface TierPath {
  /**
   * Identifies the file across workers. The path alone does not, because workers in different
   * containers can use the same paths.
   */
  readonly key: string;
  readonly path: string;
  readonly worker: ColocatedWorker;
  readonly directory: SharedDirectory;
}

interface Location {
  readonly writeId: WriteId;
  readonly file: TierPath;
  readonly offset: number;
  readonly length: number;
  readonly crc: number;
}

type Descriptor = Promise<LocalBlockFile>;

export class LocatedFiles {
  readonly #clock: Clock;
  readonly #locations = lru<InodeId, Location>(maxLocations);
  readonly #descriptors = lru<string, Descriptor>(maxDescriptors, retire);
  /**
   * Block files that were read directly. They are reported to their worker periodically, so that it
   * counts them as recently used.
   */
  readonly #unreported = new Map<ColocatedWorker, BlockFileId[]>();
  #cancelSweep: (() => void) | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  has({ inode, writeId, size }: SmallFile): boolean {
    const location = this.#locations.peek(inode);
    return location?.writeId === writeId && location.length === size;
  }

  /** Asks the worker where it stores up to `maxLocatedFiles` files. */
  async locate(worker: ColocatedWorker, blockFiles: readonly SmallFile[]): Promise<void> {
    const { connection } = worker;
    const found = await connection.call(workerApi.locateBlockFiles, { blockFiles }, callOptions);
    const files = found.paths.map((path) => {
      const directory = worker.directoryOf(path);
      return directory && { key: `${worker.id}${path}`, path, worker, directory };
    });
    for (const [index, { inode, writeId, size }] of blockFiles.entries()) {
      const place = found.places[index];
      const file = place && files[place.file];
      // Skip a block file whose length differs from the file's size. Extra bytes may be uncommitted
      // and could still change.
      if (file === undefined || place?.length !== size) continue;
      const { offset, length, crc } = place;
      this.#locations.set(inode, { writeId, file, offset, length, crc });
    }
  }

  /** Fills `target` from `position` of the file. If it returns false, `target` holds garbage. */
  async read(small: SmallFile, target: Uint8Array, position: number): Promise<boolean> {
    if (!this.has(small)) return false;
    const { file, offset, length, crc } = this.#locations.get(small.inode)!;
    // Read straight into the caller's buffer only from a memory tier. A disk read that times out
    // could still write to the buffer later.
    const isDirect = target.length === length && file.directory.inMemory;
    const whole = isDirect ? target : Buffer.allocUnsafe(length);
    const isRead = await this.#open(file)
      .then((descriptor) => descriptor.read(whole, offset))
      .catch(() => false);
    if (!isRead || checksumOfChecksums(chunkChecksumsOf(whole)) !== crc) {
      this.#locations.delete(small.inode);
      return false;
    }
    if (!isDirect) target.set(whole.subarray(position, position + target.length));
    const reads = this.#unreported.get(file.worker) ?? [];
    reads.push({ inode: small.inode, writeId: small.writeId });
    this.#unreported.set(file.worker, reads);
    return true;
  }

  close(): void {
    this.#cancelSweep?.();
    this.#locations.clear();
    this.#unreported.clear();
    this.#sweep();
  }

  #open(file: TierPath): Descriptor {
    this.#cancelSweep ??= this.#clock.after(sweepMs, () => this.#sweep());
    const known = this.#descriptors.get(file.key);
    if (known !== undefined) return known;
    const opening = open(file);
    this.#descriptors.set(file.key, opening);
    return opening;
  }

  #sweep(): void {
    this.#cancelSweep = undefined;
    this.#descriptors.forEach(retire);
    this.#descriptors.clear();
    for (const [{ connection }, reads] of this.#unreported) {
      while (reads.length > 0) {
        const request = { blockFiles: reads.splice(0, maxLocatedFiles) };
        connection.call(workerApi.touchBlockFiles, request, callOptions).catch(() => undefined);
      }
    }
    this.#unreported.clear();
  }
}

async function open({ path, directory }: TierPath): Descriptor {
  const { inMemory } = directory;
  const file = await openForReading(directory, path, { isSmall: true });
  return new LocalBlockFile(file, { base: 0, length: Infinity, fileId: undefined, inMemory });
}

function retire(descriptor: Descriptor): void {
  descriptor.then((file) => file.retire()).catch(() => undefined);
}

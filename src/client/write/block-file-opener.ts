/**
 * Opens a block file for writing on a replication chain of workers. For a worker on the same
 * machine, the client writes directly to its tier (short-circuit), or sends a small file in one
 * RPC. For remote workers, or if that fails, it streams the data over NATS.
 */
import {
  type BlockClient,
  type BlockFileId,
  blockFileName,
  type BlockFileWriter,
  type WriteOptions,
} from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { currentBootId } from "../../lib/os/boot-id.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { BatchThreads } from "../short-circuit/batch-threads.ts";
import { type Begun, LocalWriter } from "../short-circuit/local-writer.ts";
import { WritableTierFile } from "../short-circuit/tier-file.ts";
import {
  callTimeoutMs,
  type ColocatedWorker,
  type ColocatedWorkers,
  type WholeContent,
} from "../short-circuit/colocated-workers.ts";

/** Timeout for a single-RPC write, which may include an fsync on a busy disk. */
const wholeTimeoutMs = 30_000;
/** How long short-circuit writes to a worker are disabled after a failure. */
const disabledMs = 30_000;

export interface OpeningOptions extends WriteOptions {
  /**
   * The block file's full content, if known. It may be sent with the open request, in which case
   * the writer's `length` includes it. Workers may have stored it even if the open fails.
   */
  readonly whole?: WholeContent | undefined;
}

export interface BlockFileOpenerParts {
  readonly blocks: Pick<BlockClient, "openBlockFile">;
  readonly sharing: ColocatedWorkers;
  readonly threads?: BatchThreads | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class BlockFileOpener {
  readonly #parts: BlockFileOpenerParts;
  #bootId: Promise<number> | undefined;
  /** Workers that rejected a single-RPC write. */
  readonly #refusing = new WeakSet<ColocatedWorker>();

  constructor(parts: BlockFileOpenerParts) {
    this.#parts = parts;
  }

  /**
   * Opens a block file for appending on all workers of `chain`. If any worker but the first fails,
   * the write continues without it, and the next `flush` removes it from the writer's `workers`.
   * @throws WeirError `Unavailable` if the first worker is unreachable, or that worker's error
   */
  async openBlockFile(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter> {
    const { blocks } = this.#parts;
    // Short-circuit writes work only for a new block file. Resuming an existing one goes over NATS.
    const local =
      options.resumeAt === 0
        ? ((await this.#writeWhole(chain, blockFile, options)) ??
          (await this.#openLocally(chain, blockFile, options)))
        : undefined;
    return local ?? (await blocks.openBlockFile(chain, blockFile, { ...options, degrade: true }));
  }

  /**
   * Writes a small block file with one RPC per worker. Returns undefined if more data must follow or
   * the first worker does not accept such writes.
   * @throws WeirError `Unavailable`, or the first worker's error
   */
  async #writeWhole(
    [worker, ...others]: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter | undefined> {
    const { whole, signal } = options;
    if (whole === undefined || worker === undefined) return undefined;
    const shared = await this.#accepting(worker);
    if (shared === undefined) return undefined;
    // A stream that stays open reaches a remote worker in fewer round trips than a new one.
    for (const other of whole.isOptional === true ? others : [])
      if ((await this.#accepting(other)) === undefined) return undefined;
    const [isOnDisk, further] = await Promise.all([
      this.#handOver(shared, blockFile, whole, signal),
      this.#writeOthers(others, blockFile, { ...options, whole }),
    ]);
    const isAllOnDisk = isOnDisk && (further === undefined || isWholeOnDisk(further));
    return new ClosedWriter([worker, ...(further?.workers ?? [])], whole, isAllOnDisk);
  }

  /** Returns the connection to a worker that accepts a block file in one RPC. */
  async #accepting(worker: WorkerId): Promise<ColocatedWorker | undefined> {
    const shared = await this.#parts.sharing.writable(worker);
    return shared && !this.#refusing.has(shared) ? shared : undefined;
  }

  /** Returns whether the worker has synced the block file in a disk tier. */
  async #handOver(
    shared: ColocatedWorker,
    blockFile: BlockFileId,
    whole: WholeContent,
    signal: AbortSignal,
  ): Promise<boolean> {
    const limits = { deadlineMs: wholeTimeoutMs, signal };
    const { content: bytes, sync, toDisk } = whole;
    const isOnDisk = await shared.put({ files: [{ blockFile, bytes }], sync, toDisk }, limits);
    if (isOnDisk !== undefined) return isOnDisk;
    // Falling back to streaming is unsafe here, because other workers may already have stored this
    // block file. Fail instead, so that the caller retries with a new one.
    this.#refusing.add(shared);
    const name = blockFileName(blockFile);
    throw new WeirError(
      "Unavailable",
      `Cannot write block file "${name}" in one request: the worker does not consider this client co-located`,
    );
  }

  /** Writes to the downstream workers. Returns the closed writer, unless all of them failed. */
  async #writeOthers(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions & { readonly whole: WholeContent },
  ): Promise<BlockFileWriter | undefined> {
    const writer = await this.#openOthers(chain, blockFile, options);
    const { content, sync } = options.whole;
    if (writer === undefined || writer.length === content.length) return writer;
    try {
      await writer.write(content);
      await writer.flush({ sync });
      await writer.close({ keep: true });
      return writer;
    } catch (error) {
      await writer.abort().catch(() => undefined);
      this.#logLoss(chain, error);
      return undefined;
    }
  }

  /**
   * Opens a short-circuit writer, or returns undefined if the first worker does not allow one.
   * @throws WeirError `Unavailable` if that worker is co-located but unreachable
   */
  async #openLocally(
    [worker, ...others]: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter | undefined> {
    const { sharing, threads, clock } = this.#parts;
    const shared = worker && (await sharing.writable(worker));
    if (worker === undefined || shared === undefined) return undefined;
    if (clock.monotonicMs() < shared.writesDisabledUntilMs) return undefined;
    const onFailure = (): void => {
      shared.writesDisabledUntilMs = clock.monotonicMs() + disabledMs;
    };
    const opened = await this.#begin(shared, blockFile, options.signal);
    if (opened === undefined) {
      onFailure();
      return undefined;
    }
    const { begun, file } = opened;
    shared.leases++;
    sharing.renewAfter(shared, begun.leaseMs / 3);
    const onEnd = ({ isClosed }: { isClosed: boolean }): void => {
      shared.leases--;
      // The writer was not closed cleanly, so a write may still be in flight. Signal that to the
      // worker by dropping the connection.
      if (!isClosed) sharing.forget(shared.connection);
    };
    const next = await this.#openOthers(others, blockFile, { ...options, whole: undefined });
    const parts = { worker, shared, blockFile, begun, next, threads, onFailure, onEnd };
    return new LocalWriter(parts, file);
  }

  /** Asks the worker to create a block file, and opens it. */
  async #begin(
    shared: ColocatedWorker,
    { inode, writeId }: BlockFileId,
    signal: AbortSignal,
  ): Promise<{ begun: Begun; file: WritableTierFile } | undefined> {
    const { connection } = shared;
    const { logger } = this.#parts;
    const limits = { deadlineMs: callTimeoutMs, signal };
    this.#bootId ??= currentBootId();
    const request = { blockFile: { inode, writeId }, bootId: await this.#bootId };
    let begun: Begun | undefined;
    try {
      ({ begun } = await connection.call(workerApi.beginBlockFile, request, limits));
      if (begun === undefined) return undefined;
      return { begun, file: await WritableTierFile.open(shared, begun) };
    } catch (error) {
      if (begun === undefined) {
        // Rethrow if the worker is unreachable or the call was cancelled. After any other error,
        // such as a full tier, writing over NATS may still succeed.
        if (hasCode(error, "Unavailable", "DeadlineExceeded", "Cancelled")) throw error;
      } else {
        const ending = { writer: begun.writer, keep: false };
        await connection.call(workerApi.endBlockFile, ending, limits).catch(() => undefined);
      }
      logger.debug({ error: String(error) }, "short-circuit write is unavailable");
      return undefined;
    }
  }

  async #openOthers(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter | undefined> {
    if (chain.length === 0) return undefined;
    return await this.openBlockFile(chain, blockFile, options).catch((error: unknown) => {
      this.#logLoss(chain, error);
      return undefined;
    });
  }

  #logLoss(chain: readonly WorkerId[], error: unknown): void {
    this.#parts.logger.debug({ chain, error: String(error) }, "downstream workers are unavailable");
  }
}

/** Returns whether the block file was stored in one RPC, and synced to disk by all its workers. */
export function isWholeOnDisk(writer: BlockFileWriter): boolean {
  return writer instanceof ClosedWriter && writer.isOnDisk;
}

/**
 * Stands in for the writer of a small block file that a single RPC has already written and closed.
 * It rejects further data, and flushing or closing it does nothing.
 */
export class ClosedWriter implements BlockFileWriter {
  readonly workers: readonly WorkerId[];
  readonly length: number;
  readonly isOnDisk: boolean;

  constructor(workers: readonly WorkerId[], { content }: WholeContent, isOnDisk: boolean) {
    this.isOnDisk = isOnDisk;
    this.workers = workers;
    this.length = content.length;
  }

  write(): Promise<void> {
    const text = "Cannot write more to a block file: it is already closed";
    return Promise.reject(new WeirError("InvalidArgument", text));
  }

  async flush(): Promise<void> {
    // The single RPC already flushed the data.
  }

  async close(): Promise<void> {
    // Nothing to do: the worker has already closed the block file. If no commit ever references it,
    // the leader removes it as an orphan.
  }

  async abort(): Promise<void> {
    // There is no stream to abort.
  }
}

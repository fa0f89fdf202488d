/**
 * Opens block files on chains of workers. Those whose storage this process shares get the bytes in their own files, or small ones
 * in one message, the others over NATS, and so do all where the former is not to be had.
 */
import {
  type BlockClient,
  type BlockFileId,
  blockFileName,
  type BlockFileWriter,
} from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { currentMachineRun } from "../../lib/os/boot-id.ts";
import { sumOf } from "../../lib/codec/chunk-checksums.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { type Begun, LocalWriter } from "../short-circuit/local-writer.ts";
import { OwnFile } from "../short-circuit/tier-file.ts";
import {
  callTimeoutMs,
  type SharedWorker,
  type SharedWorkers,
} from "../short-circuit/colocated-workers.ts";
import { type Whole, WholeBlockFile } from "./whole-block-file.ts";

/** The worker may have to sync it to a disk that is busy. */
const wholeTimeoutMs = 30_000;
/** How long the files of a worker are left alone after one of them could not be written to. */
const unfitMs = 30_000;

export interface OpeningOptions {
  /** Bytes that are there already, of an earlier writer. */
  readonly resumeAt: number;
  /** Ends only the opening. */
  readonly signal: AbortSignal;
  /**
   * What the block file is to be, if that is known already. It may have all of it once it is open, as its `length` says; after a
   * failure, too.
   */
  readonly whole?: Whole | undefined;
}

export interface BlockFileOpenerParts {
  readonly blocks: Pick<BlockClient, "openBlockFile">;
  readonly sharing: SharedWorkers;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class BlockFileOpener {
  readonly #parts: BlockFileOpenerParts;
  #machineRun: Promise<number> | undefined;
  /** Workers that refused a whole block file. */
  readonly #refusing = new WeakSet<SharedWorker>();

  constructor(parts: BlockFileOpenerParts) {
    this.#parts = parts;
  }

  /**
   * Opens a block file for appending on all workers of `chain`. When one behind the first goes away the others go on; `workers`
   * says who they are after each `flush`.
   * @throws WeirError `Unavailable` when the first worker is not there, and what it says
   */
  async openBlockFile(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter> {
    const { blocks } = this.#parts;
    // What others wrote before is gone on with by the worker alone.
    const local =
      options.resumeAt === 0
        ? ((await this.#writeWhole(chain, blockFile, options)) ??
          (await this.#openLocally(chain, blockFile, options)))
        : undefined;
    return local ?? (await blocks.openBlockFile(chain, blockFile, { ...options, degrade: true }));
  }

  /**
   * Hands small things over in one message to each worker. Undefined where more may follow, or the first worker does not take it so.
   * @throws WeirError `Unavailable`, and what the first worker says
   */
  async #writeWhole(
    [worker, ...others]: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter | undefined> {
    const { whole, signal } = options;
    if (whole === undefined || worker === undefined) return undefined;
    const shared = await this.#parts.sharing.prove(worker);
    if (shared === undefined || this.#refusing.has(shared)) return undefined;
    const [, further] = await Promise.all([
      this.#handOver(shared, blockFile, whole, signal),
      others.length === 0 ? [] : this.#writeOthers(others, blockFile, { ...options, whole }),
    ]);
    return new WholeBlockFile([worker, ...further], whole);
  }

  async #handOver(
    shared: SharedWorker,
    { inode, writeId }: BlockFileId,
    { content, sync }: Whole,
    signal: AbortSignal,
  ): Promise<void> {
    const request = { blockFile: { inode, writeId }, content, crc: sumOf(content), sync };
    const limits = { deadlineMs: wholeTimeoutMs, signal };
    const { isWritten } = await shared.connection.call(workerApi.writeBlockFile, request, limits);
    if (isWritten) return;
    // Others may have it by now: it is written anew under another name, and to this worker in another way.
    this.#refusing.add(shared);
    const name = blockFileName({ inode, writeId });
    throw new WeirError(
      "Unavailable",
      `Cannot write block file "${name}" in one: the worker does not know that we share its storage`,
    );
  }

  /** Answers which workers behind the first have it. */
  async #writeOthers(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions & { readonly whole: Whole },
  ): Promise<readonly WorkerId[]> {
    const writer = await this.#openOthers(chain, blockFile, options);
    const { content, sync } = options.whole;
    if (writer === undefined || writer.length === content.length) return writer?.workers ?? [];
    try {
      await writer.write(content);
      await writer.flush({ sync });
      await writer.close({ keep: true });
      return writer.workers;
    } catch (error) {
      this.#parts.logger.debug({ chain, error: String(error) }, "the rest of a chain is away");
      await writer.abort().catch(() => undefined);
      return [];
    }
  }

  /**
   * Undefined where the first worker of the chain does not share its storage, or does not have it written to.
   * @throws WeirError `Unavailable` when it shares it and is away
   */
  async #openLocally(
    [worker, ...others]: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter | undefined> {
    const { sharing, clock } = this.#parts;
    const shared = worker === undefined ? undefined : await sharing.prove(worker);
    if (worker === undefined || shared === undefined) return undefined;
    if (clock.monotonicMs() < shared.unfitUntilMs) return undefined;
    const onFailure = (): void => {
      shared.unfitUntilMs = clock.monotonicMs() + unfitMs;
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
      // So the worker learns that the writer is over, and that it may write yet.
      if (!isClosed) sharing.forget(shared.connection);
    };
    const alone = { ...options, whole: undefined };
    const next = others.length === 0 ? undefined : await this.#openOthers(others, blockFile, alone);
    return new LocalWriter({ worker, shared, blockFile, begun, next, onFailure, onEnd }, file);
  }

  /** Has a worker begin a block file, and opens its file. */
  async #begin(
    shared: SharedWorker,
    { inode, writeId }: BlockFileId,
    signal: AbortSignal,
  ): Promise<{ begun: Begun; file: OwnFile } | undefined> {
    const { connection } = shared;
    const { logger } = this.#parts;
    const limits = { deadlineMs: callTimeoutMs, signal };
    this.#machineRun ??= currentMachineRun();
    const request = { blockFile: { inode, writeId }, machineRun: await this.#machineRun };
    let begun: Begun | undefined;
    try {
      ({ begun } = await connection.call(workerApi.beginBlockFile, request, limits));
      if (begun === undefined) return undefined;
      return { begun, file: await OwnFile.open(shared, begun) };
    } catch (error) {
      if (begun === undefined) {
        // All others are what a worker says that is older, or full: over NATS it says the same, or knows a way.
        if (hasCode(error, "Unavailable", "DeadlineExceeded", "Cancelled")) throw error;
      } else {
        const ending = { writer: begun.writer, keep: false };
        await connection.call(workerApi.endBlockFile, ending, limits).catch(() => undefined);
      }
      logger.debug({ error: String(error) }, "a worker's files cannot be written to");
      return undefined;
    }
  }

  async #openOthers(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: OpeningOptions,
  ): Promise<BlockFileWriter | undefined> {
    try {
      return await this.openBlockFile(chain, blockFile, options);
    } catch (error) {
      this.#parts.logger.debug({ chain, error: String(error) }, "the rest of a chain is away");
      return undefined;
    }
  }
}

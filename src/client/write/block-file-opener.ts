/**
 * Opens containers on chains of workers. Those whose storage this process shares get the bytes in their own files, or small ones
 * in one message, the others over NATS, and so do all where the former is not to be had.
 */
import {
  type BlockClient,
  type ContainerId,
  containerName,
  type ContainerWriter,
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
import { type Whole, WholeContainer } from "./whole-block-file.ts";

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
   * What the container is to be, if that is known already. It may have all of it once it is open, as its `length` says; after a
   * failure, too.
   */
  readonly whole?: Whole | undefined;
}

export interface ContainerOpenerParts {
  readonly blocks: Pick<BlockClient, "openContainer">;
  readonly sharing: SharedWorkers;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class ContainerOpener {
  readonly #parts: ContainerOpenerParts;
  #machineRun: Promise<number> | undefined;
  /** Workers that refused a whole container. */
  readonly #refusing = new WeakSet<SharedWorker>();

  constructor(parts: ContainerOpenerParts) {
    this.#parts = parts;
  }

  /**
   * Opens a container for appending on all workers of `chain`. When one behind the first goes away the others go on; `workers`
   * says who they are after each `flush`.
   * @throws WeirError `Unavailable` when the first worker is not there, and what it says
   */
  async openContainer(
    chain: readonly WorkerId[],
    container: ContainerId,
    options: OpeningOptions,
  ): Promise<ContainerWriter> {
    const { blocks } = this.#parts;
    // What others wrote before is gone on with by the worker alone.
    const local =
      options.resumeAt === 0
        ? ((await this.#writeWhole(chain, container, options)) ??
          (await this.#openLocally(chain, container, options)))
        : undefined;
    return local ?? (await blocks.openContainer(chain, container, { ...options, degrade: true }));
  }

  /**
   * Hands small things over in one message to each worker. Undefined where more may follow, or the first worker does not take it so.
   * @throws WeirError `Unavailable`, and what the first worker says
   */
  async #writeWhole(
    [worker, ...others]: readonly WorkerId[],
    container: ContainerId,
    options: OpeningOptions,
  ): Promise<ContainerWriter | undefined> {
    const { whole, signal } = options;
    if (whole === undefined || worker === undefined) return undefined;
    const shared = await this.#parts.sharing.prove(worker);
    if (shared === undefined || this.#refusing.has(shared)) return undefined;
    const [, further] = await Promise.all([
      this.#handOver(shared, container, whole, signal),
      others.length === 0 ? [] : this.#writeOthers(others, container, { ...options, whole }),
    ]);
    return new WholeContainer([worker, ...further], whole);
  }

  async #handOver(
    shared: SharedWorker,
    { inode, writeId }: ContainerId,
    { content, sync }: Whole,
    signal: AbortSignal,
  ): Promise<void> {
    const request = { container: { inode, writeId }, content, crc: sumOf(content), sync };
    const limits = { deadlineMs: wholeTimeoutMs, signal };
    const { isWritten } = await shared.connection.call(workerApi.writeContainer, request, limits);
    if (isWritten) return;
    // Others may have it by now: it is written anew under another name, and to this worker in another way.
    this.#refusing.add(shared);
    const name = containerName({ inode, writeId });
    throw new WeirError(
      "Unavailable",
      `Cannot write container "${name}" in one: the worker does not know that we share its storage`,
    );
  }

  /** Answers which workers behind the first have it. */
  async #writeOthers(
    chain: readonly WorkerId[],
    container: ContainerId,
    options: OpeningOptions & { readonly whole: Whole },
  ): Promise<readonly WorkerId[]> {
    const writer = await this.#openOthers(chain, container, options);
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
    container: ContainerId,
    options: OpeningOptions,
  ): Promise<ContainerWriter | undefined> {
    const { sharing, clock } = this.#parts;
    const shared = worker === undefined ? undefined : await sharing.prove(worker);
    if (worker === undefined || shared === undefined) return undefined;
    if (clock.monotonicMs() < shared.unfitUntilMs) return undefined;
    const onFailure = (): void => {
      shared.unfitUntilMs = clock.monotonicMs() + unfitMs;
    };
    const opened = await this.#begin(shared, container, options.signal);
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
    const next = others.length === 0 ? undefined : await this.#openOthers(others, container, alone);
    return new LocalWriter({ worker, shared, container, begun, next, onFailure, onEnd }, file);
  }

  /** Has a worker begin a container, and opens its file. */
  async #begin(
    shared: SharedWorker,
    { inode, writeId }: ContainerId,
    signal: AbortSignal,
  ): Promise<{ begun: Begun; file: OwnFile } | undefined> {
    const { connection } = shared;
    const { logger } = this.#parts;
    const limits = { deadlineMs: callTimeoutMs, signal };
    this.#machineRun ??= currentMachineRun();
    const request = { container: { inode, writeId }, machineRun: await this.#machineRun };
    let begun: Begun | undefined;
    try {
      ({ begun } = await connection.call(workerApi.beginContainer, request, limits));
      if (begun === undefined) return undefined;
      return { begun, file: await OwnFile.open(shared, begun) };
    } catch (error) {
      if (begun === undefined) {
        // All others are what a worker says that is older, or full: over NATS it says the same, or knows a way.
        if (hasCode(error, "Unavailable", "DeadlineExceeded", "Cancelled")) throw error;
      } else {
        const ending = { writer: begun.writer, keep: false };
        await connection.call(workerApi.endContainer, ending, limits).catch(() => undefined);
      }
      logger.debug({ error: String(error) }, "a worker's files cannot be written to");
      return undefined;
    }
  }

  async #openOthers(
    chain: readonly WorkerId[],
    container: ContainerId,
    options: OpeningOptions,
  ): Promise<ContainerWriter | undefined> {
    try {
      return await this.openContainer(chain, container, options);
    } catch (error) {
      this.#parts.logger.debug({ chain, error: String(error) }, "the rest of a chain is away");
      return undefined;
    }
  }
}

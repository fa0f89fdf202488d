/**
 * Receives a snapshot into a spool file and then installs it.
 *
 * Invariants
 * 1. One transfer runs at a time. A higher term or a reconnecting sender preempts it.
 * 2. The state machine changes only after all chunks have arrived.
 * 3. An interrupted transfer leaves one file for `keepMs`. At most `maxWaitingFrames` chunks are
 *    buffered in memory.
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import type { Clock } from "../../../lib/clock.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { Logger } from "../../../lib/logger.ts";
import { decode, encode } from "../../../lib/codec/schema.ts";
import { decodeConfiguration } from "../../membership/configuration-codec.ts";
import type { SnapshotMeta } from "../node-options.ts";
import type { Index, NodeId, Term } from "../../types.ts";
import type { Driver } from "../driver.ts";
import type { FramedSocket } from "../network/framed-socket.ts";
import {
  done,
  end,
  installBeatMs,
  keepMs,
  type SnapshotHeader,
  snapshotHeader,
  type SnapshotMachine,
  snapshotResume,
  stallTimeoutMs,
  wantsRows,
} from "./protocol.ts";
import { SnapshotSpool } from "./spool.ts";

export interface SnapshotReceiverOptions {
  readonly machine: SnapshotMachine;
  /** Directory for the spool file. Created if missing. */
  readonly directory: string;
  readonly driver: Driver;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly onFatal: (error: unknown) => void;
}

interface Transfer {
  readonly from: NodeId;
  readonly term: number;
  readonly socket: FramedSocket;
  readonly over: Promise<void>;
}

interface Partial {
  readonly id: string | undefined;
  readonly spool: SnapshotSpool;
  cancelExpiry: () => void;
}

export class SnapshotReceiver {
  readonly #options: SnapshotReceiverOptions;
  #transfer: Transfer | undefined;
  #partial: Partial | undefined;
  readonly #arriving = new Set<Promise<void>>();
  readonly #sockets = new Set<FramedSocket>();
  #isStopped = false;
  /** Cancels an installation that has not started yet. */
  #abandon: (() => void) | undefined;

  constructor(options: SnapshotReceiverOptions) {
    this.#options = options;
  }

  /** Receives a snapshot and installs it if it is newer than the applied state. */
  receive(socket: FramedSocket, from: NodeId): void {
    if (this.#isStopped) {
      socket.close();
      return;
    }
    this.#sockets.add(socket);
    const arriving = this.#arrive(socket, from)
      .catch((error: unknown) => {
        this.#options.logger.warn({ from, error: String(error) }, "failed to receive a snapshot");
      })
      .finally(() => {
        this.#arriving.delete(arriving);
        this.#sockets.delete(socket);
        socket.close();
      });
    this.#arriving.add(arriving);
  }

  /** Aborts all transfers and deletes the spool file. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    for (const socket of this.#sockets) socket.close();
    this.#abandon?.();
    await Promise.all(this.#arriving);
    await this.#dropPartial();
  }

  /** Deletes a spool file left by a killed process. */
  static async clear(directory: string): Promise<void> {
    await rm(pathIn(directory), { force: true });
  }

  async #arrive(socket: FramedSocket, from: NodeId): Promise<void> {
    const { driver } = this.#options;
    const header = decode(snapshotHeader, await socket.next(stallTimeoutMs), "snapshotHeader");
    if (header.term < driver.core.term) {
      throw new WeirError(
        "Stale",
        `Cannot accept a snapshot from term ${header.term}: the term is stale`,
      );
    }
    while (this.#transfer !== undefined) {
      const { term, from: present, socket: old, over } = this.#transfer;
      if (header.term <= term && present !== from) {
        throw new WeirError(
          "Busy",
          `Cannot accept a snapshot: already receiving one from ${present}`,
        );
      }
      old.close();
      await over;
    }
    let finish!: () => void;
    const over = new Promise<void>((resolve) => (finish = resolve));
    this.#transfer = { from, term: header.term, socket, over };
    try {
      socket.write([(await this.#take(socket, from, header)) ? done : wantsRows]);
    } finally {
      this.#transfer = undefined;
      finish();
    }
    // Wait for the sender to close the connection, because closing it here could discard the
    // response.
    await socket.next(stallTimeoutMs).catch(() => undefined);
  }

  /**
   * Receives and installs a snapshot. Returns false if it was sent as database files that cannot be
   * used here, in which case the sender must send it again as rows.
   */
  async #take(socket: FramedSocket, from: NodeId, header: SnapshotHeader): Promise<boolean> {
    const { driver, logger, machine } = this.#options;
    const { index, indexTerm: term, hash, isFiles } = header;
    const meta = { index, term, hash, isFiles };
    const partial = await this.#partialOf(header.id);
    let isInstalled: boolean;
    try {
      const { spool } = partial;
      socket.write([encode(snapshotResume, { chunks: spool.count, crc: spool.crc })]);
      logger.info({ from, index: meta.index, fromChunk: spool.count }, "receiving a snapshot");
      for (;;) {
        const chunk = await socket.next(stallTimeoutMs);
        if (chunk.length === 0) break;
        await spool.add(chunk);
      }
      const stopBeats = this.#beat(socket);
      isInstalled = await this.#installBetweenApplies(meta, spool).finally(stopBeats);
    } catch (error) {
      await this.#keep(partial, error);
      throw error;
    }
    await this.#dropPartial();
    if (!isInstalled) return false;
    const stored = machine.configuration();
    driver.step({
      kind: "installed",
      index: meta.index as Index,
      term: meta.term as Term,
      from,
      configuration: stored && decodeConfiguration(stored.payload),
      configurationIndex: stored && (stored.index as Index),
    });
    return true;
  }

  /** Sends keep-alives until the returned function is called. */
  #beat(socket: FramedSocket): () => void {
    const { clock } = this.#options;
    const onTimer = () => {
      socket.write([end]);
      cancel = clock.after(installBeatMs, onTimer);
    };
    let cancel = clock.after(installBeatMs, onTimer);
    return () => cancel();
  }

  #installBetweenApplies(meta: SnapshotMeta, spool: SnapshotSpool): Promise<boolean> {
    return new Promise((resolve, reject) => {
      const abort = () =>
        reject(new WeirError("Unavailable", "Cannot install a snapshot: this node is stopping"));
      if (this.#isStopped) {
        // A transfer can complete after `stop`, if its last chunks were already buffered. Do not
        // install it.
        abort();
        return;
      }
      // Let `stop` reject this promise. A stopped driver never runs the queued task, so the wait
      // would otherwise hang.
      this.#abandon = abort;
      this.#options.driver.betweenApplies(async () => {
        this.#abandon = undefined;
        if (this.#isStopped) abort();
        else await this.#install(meta, spool).then(resolve, reject);
      });
    });
  }

  /**
   * Installs the snapshot unless the state machine has already reached its index. No entries are
   * applied while this runs, so that check cannot become stale.
   */
  async #install(meta: SnapshotMeta, spool: SnapshotSpool): Promise<boolean> {
    const { machine, logger, onFatal } = this.#options;
    if (meta.index <= machine.appliedIndex) return true;
    logger.info({ index: meta.index, chunks: spool.count }, "installing a snapshot");
    let isWhole = false;
    const chunks = (async function* () {
      yield* spool.chunks();
      isWhole = true;
    })();
    try {
      await machine.install(meta, chunks);
    } catch (error) {
      if (meta.isFiles === true && hasCode(error, "Corrupt", "Unavailable")) {
        logger.warn(
          { error: String(error) },
          "the snapshot files are unusable; requesting rows instead",
        );
        return false;
      }
      // A failure after all chunks were read comes from the state machine, not the transfer, so it
      // is fatal.
      if (isWhole) onFatal(error);
      throw error;
    }
    logger.info({ index: meta.index }, "snapshot installed");
    return true;
  }

  /** Returns the partial transfer with this snapshot id, or starts an empty one. */
  async #partialOf(id: string | undefined): Promise<Partial> {
    const existing = this.#partial;
    if (existing !== undefined && id !== undefined && existing.id === id) {
      existing.cancelExpiry();
      return existing;
    }
    await this.#dropPartial();
    const spool = await SnapshotSpool.create(pathIn(this.#options.directory));
    this.#partial = { id, spool, cancelExpiry: () => undefined };
    return this.#partial;
  }

  /** Retains a partial transfer for resumption if only the connection failed. */
  async #keep(partial: Partial, error: unknown): Promise<void> {
    if (this.#partial !== partial || this.#isStopped) return;
    const isUseless = partial.id === undefined || !hasCode(error, "Unavailable");
    if (isUseless) await this.#dropPartial();
    else partial.cancelExpiry = this.#options.clock.after(keepMs, () => void this.#dropPartial());
  }

  async #dropPartial(): Promise<void> {
    const partial = this.#partial;
    if (partial === undefined) return;
    this.#partial = undefined;
    partial.cancelExpiry();
    await partial.spool.remove().catch((error: unknown) => {
      this.#options.logger.warn({ error: String(error) }, "a spooled snapshot was not removed");
    });
  }
}

function pathIn(directory: string): string {
  return join(directory, "snapshot.part");
}

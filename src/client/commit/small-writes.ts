/**
 * A fast path that sends small new files to workers, several per message. It never retries or waits
 * for free space. After any failure, the caller falls back to an ordinary file handle.
 */
import { maxPutBytes, maxPutFiles, putTimeoutMs } from "../../blocks/write/put.ts";
import type { BlockClient, WholeBlockFile } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { checksummed } from "../../lib/codec/chunk-checksums.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { Workers } from "../workers.ts";
import { type Candidate, chooseChain } from "../write/placement.ts";
import type { NewFile } from "./operations.ts";
import type { Reservations } from "./reservations.ts";

/** After a failure, how long this fast path stays disabled for the worker or directory involved. */
const pauseMs = 3000;

export type Content = CommandOf<"createFile">["content"];

/** Where a worker has put a block file. `onDisk` means that it is also synced. */
type Outcome = "failed" | "stored" | "onDisk";

interface Stored {
  readonly content: NonNullable<Content>;
  /** Whether a worker has synced the data in a disk tier. */
  readonly isOnDisk: boolean;
}

interface Queued extends WholeBlockFile {
  readonly isLocal: boolean;
  readonly toDisk: boolean;
  done(outcome: Outcome): void;
}

interface SmallWriteOptions {
  readonly blocks: Pick<BlockClient, "putWhole">;
  readonly reservations: Pick<Reservations, "token">;
  readonly sharing: Pick<ColocatedWorkers, "writable">;
  readonly workers: Pick<Workers, "distrustUnresponsive">;
  readonly config: Pick<Config["client"], "writeReplicas" | "strictWriteReplicas" | "placement">;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class SmallWrites {
  readonly #options: SmallWriteOptions;
  /** Files waiting to be sent to each worker. An entry exists only while `#drain` is sending. */
  readonly #queues = new Map<WorkerId, Queued[]>();
  /** For each worker that failed recently, the monotonic time at which it may be tried again. */
  readonly #pausedWorkers = new Map<WorkerId, number>();
  readonly #pausedDirectories = lru<InodeId, number>(1000);
  #turn = 0;

  constructor(options: SmallWriteOptions) {
    this.#options = options;
  }

  /**
   * Sends a non-empty file to workers and returns which of them stored it. Returns undefined if the
   * caller must write it through an ordinary file handle instead. Never rejects.
   */
  async store(
    { reserved, parent, data, toDisk }: NewFile,
    candidates: readonly Candidate[],
  ): Promise<Stored | undefined> {
    const { blocks, config, clock } = this.#options;
    const { writeReplicas, strictWriteReplicas, placement } = config;
    const isPaused = (untilMs = -Infinity) => untilMs > clock.monotonicMs();
    if (blocks.putWhole === undefined || data.length > maxPutBytes) return undefined;
    if (candidates.length === 0 || isPaused(this.#pausedDirectories.get(parent))) return undefined;
    const request = {
      inode: reserved.inode,
      writeReplicas,
      placement,
      attempt: 0,
      turn: this.#turn++,
    };
    const holders = chooseChain(candidates, request);
    if (strictWriteReplicas && holders.length < writeReplicas) return undefined;
    if (holders.some((each) => isPaused(this.#pausedWorkers.get(each)))) return undefined;
    const chosen = candidates.filter(({ worker }) => holders.includes(worker.id));
    const hasDisk = chosen.some(({ worker }) =>
      worker.tiers.some(({ medium }) => medium !== "MEM"),
    );
    if (toDisk === "required" && !hasDisk) return undefined;
    // The checksum is computed once for all replicas.
    const file = { blockFile: reserved, bytes: checksummed(data), toDisk: toDisk !== undefined };
    const outcomes = await Promise.all(
      chosen.map(({ worker, shared }) => this.#put(worker.id, { ...file, isLocal: shared })),
    );
    if (outcomes.includes("failed")) return undefined;
    const isOnDisk = outcomes.includes("onDisk");
    if (toDisk === "required" && !isOnDisk) {
      this.pause(parent);
      return undefined;
    }
    return { content: { size: data.length, holders, wanted: writeReplicas }, isOnDisk };
  }

  /**
   * Disables this fast path for a directory for a while. Called when the masters reject a file that
   * was stored this way, since they would probably reject the next one too.
   */
  pause(directory: InodeId): void {
    this.#pausedDirectories.set(directory, this.#options.clock.monotonicMs() + pauseMs);
  }

  /** The files that arrive while a worker syncs share the next message, and so the next sync. */
  #put(worker: WorkerId, file: Omit<Queued, "done">): Promise<Outcome> {
    return new Promise((done) => {
      const queue = this.#queues.get(worker);
      if (queue === undefined) void this.#drain(worker, [{ ...file, done }]);
      else queue.push({ ...file, done });
    });
  }

  async #drain(worker: WorkerId, queue: Queued[]): Promise<void> {
    const { blocks, reservations, sharing } = this.#options;
    this.#queues.set(worker, queue);
    try {
      while (queue.length > 0) {
        const shared = queue[0]!.isLocal ? await sharing.writable(worker) : undefined;
        const { blockFile, toDisk } = queue[0]!;
        let files = leadingMessage(queue);
        let isOnDisk = await shared?.put({ files, toDisk }, { deadlineMs: putTimeoutMs });
        if (isOnDisk === undefined) {
          const token = await reservations.token(blockFile.writeId);
          files = leadingMessage(queue);
          isOnDisk = await blocks.putWhole!(worker, { files, token, toDisk });
        }
        for (const each of queue.splice(0, files.length)) each.done(isOnDisk ? "onDisk" : "stored");
      }
    } catch (error) {
      await this.#onFailure(worker, error);
    }
    this.#queues.delete(worker);
    for (const each of queue) each.done("failed");
  }

  async #onFailure(worker: WorkerId, error: unknown): Promise<void> {
    const { workers, clock, logger } = this.#options;
    logger.debug({ worker, error: String(error) }, "small write failed; using streams");
    this.#pausedWorkers.set(worker, clock.monotonicMs() + pauseMs);
    if (hasCode(error, "Unavailable", "DeadlineExceeded"))
      await workers.distrustUnresponsive([worker]);
  }
}

/**
 * Returns the files at the head of the queue that fit in one message, with one write token and tier.
 */
function leadingMessage(queue: readonly Queued[]): Queued[] {
  const { writeId } = queue[0]!.blockFile;
  let total = 0;
  const end = queue.findIndex(({ blockFile, bytes, toDisk }, i) => {
    total += bytes.length;
    const isAlike = blockFile.writeId === writeId && toDisk === queue[0]!.toDisk;
    return i === maxPutFiles || total > maxPutBytes || !isAlike;
  });
  return queue.slice(0, end < 0 ? undefined : end);
}

/**
 * A fast path that sends small new files to workers, several per message. It never retries or waits
 * for free space. After any failure, the caller falls back to an ordinary file handle.
 */
import { maxPutBytes, maxPutFiles, putTimeoutMs } from "../../blocks/write/put.ts";
import type { BlockClient, WholeBlockFile } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { Workers } from "../workers.ts";
import { type Candidate, chooseChain } from "../write/placement.ts";
import type { NewFile } from "./operations.ts";
import type { Reservations } from "./reservations.ts";

/** After a failure, how long this fast path stays disabled for the worker or directory involved. */
const pauseMs = 3000;

export type Content = CommandOf<"createFile">["content"];

interface Queued extends WholeBlockFile {
  readonly isLocal: boolean;
  done(isStored: boolean): void;
}

interface SmallWriteOptions {
  readonly blocks: Pick<BlockClient, "putWhole">;
  readonly reservations: Pick<Reservations, "token">;
  readonly sharing: Pick<ColocatedWorkers, "prove">;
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
    { reserved, parent, data }: NewFile,
    candidates: readonly Candidate[],
  ): Promise<Content> {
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
    const isLocal = (id: WorkerId) =>
      candidates.some((each) => each.shared && each.worker.id === id);
    const stored = await Promise.all(
      holders.map((each) => this.#put(each, { blockFile: reserved, bytes: data }, isLocal(each))),
    );
    return stored.includes(false)
      ? undefined
      : { size: data.length, holders, wanted: writeReplicas };
  }

  /**
   * Disables this fast path for a directory for a while. Called when the masters reject a file that
   * was stored this way, since they would probably reject the next one too.
   */
  pause(directory: InodeId): void {
    this.#pausedDirectories.set(directory, this.#options.clock.monotonicMs() + pauseMs);
  }

  #put(worker: WorkerId, { blockFile, bytes }: WholeBlockFile, isLocal: boolean): Promise<boolean> {
    return new Promise((done) => {
      const queue = this.#queues.get(worker);
      if (queue === undefined) void this.#drain(worker, [{ blockFile, bytes, isLocal, done }]);
      else queue.push({ blockFile, bytes, isLocal, done });
    });
  }

  async #drain(worker: WorkerId, queue: Queued[]): Promise<void> {
    const { blocks, reservations, workers, clock, logger } = this.#options;
    this.#queues.set(worker, queue);
    try {
      while (queue.length > 0) {
        if (queue[0]!.isLocal && (await this.#putLocally(worker, queue))) continue;
        const token = await reservations.token(queue[0]!.blockFile.writeId);
        const files = leadingMessage(queue);
        await blocks.putWhole!(worker, { files, token });
        for (const each of queue.splice(0, files.length)) each.done(true);
      }
    } catch (error) {
      logger.debug({ worker, error: String(error) }, "small write failed; using streams");
      this.#pausedWorkers.set(worker, clock.monotonicMs() + pauseMs);
      if (hasCode(error, "Unavailable", "DeadlineExceeded"))
        await workers.distrustUnresponsive([worker]);
    }
    this.#queues.delete(worker);
    for (const each of queue) each.done(false);
  }

  /**
   * Sends a file that would be alone in its message over a co-located worker's control connection,
   * which saves two passes through NATS. Returns false if the file is still queued.
   */
  async #putLocally(worker: WorkerId, queue: Queued[]): Promise<boolean> {
    const shared = await this.#options.sharing.prove(worker);
    if (shared === undefined || shared.isInContainer) return false;
    if (leadingMessage(queue).length > 1) return false;
    const { blockFile, bytes } = queue[0]!;
    const request = { blockFile, content: bytes, crc: crc32(bytes), sync: false, isComplete: true };
    const limits = { deadlineMs: putTimeoutMs };
    const { isWritten } = await shared.connection.call(workerApi.writeBlockFile, request, limits);
    if (isWritten) queue.shift()!.done(true);
    return isWritten;
  }
}

/**
 * Returns the files at the head of the queue that fit in one message and use the same write token.
 */
function leadingMessage(queue: readonly Queued[]): Queued[] {
  const { writeId } = queue[0]!.blockFile;
  let total = 0;
  const end = queue.findIndex(({ blockFile, bytes }, i) => {
    total += bytes.length;
    return i === maxPutFiles || total > maxPutBytes || blockFile.writeId !== writeId;
  });
  return queue.slice(0, end < 0 ? undefined : end);
}

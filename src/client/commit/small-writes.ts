/**
 * Stores small new files on their holders, in batches. It never retries and never waits for space:
 * after any failure the file is written through an ordinary handle, which does both.
 */
import { maxPutBytes, maxPutFiles } from "../../blocks/put.ts";
import type { BlockClient, WholeBlockFile } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { Workers } from "../workers.ts";
import { type Candidate, chooseChain } from "../write/placement.ts";
import type { NewFile } from "./operations.ts";
import type { Reservations } from "./reservations.ts";

/** How long to leave out a worker or a directory for which a small write has failed. */
const pauseMs = 3000;

export type Content = CommandOf<"createFile">["content"];

interface Queued extends WholeBlockFile {
  done(isStored: boolean): void;
}

interface SmallWriteOptions {
  readonly blocks: Pick<BlockClient, "putWhole">;
  readonly reservations: Pick<Reservations, "token">;
  readonly workers: Pick<Workers, "examine">;
  readonly config: Pick<Config["client"], "writeReplicas" | "strictWriteReplicas" | "placement">;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class SmallWrites {
  readonly #options: SmallWriteOptions;
  /** A worker has a queue for as long as `#drain` runs for it. */
  readonly #queues = new Map<WorkerId, Queued[]>();
  /** Monotonic times at which pauses end. */
  readonly #pausedWorkers = new Map<WorkerId, number>();
  readonly #pausedDirectories = lru<InodeId, number>(1000);
  #turn = 0;

  constructor(options: SmallWriteOptions) {
    this.#options = options;
  }

  /** Returns where a nonempty file was stored, or undefined if it needs a handle. Never rejects. */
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
    const stored = await Promise.all(
      holders.map((each) => this.#put(each, { blockFile: reserved, bytes: data })),
    );
    return stored.includes(false)
      ? undefined
      : { size: data.length, holders, wanted: writeReplicas };
  }

  /** Avoids storing data in vain for a directory in which the masters have refused a whole file. */
  pause(directory: InodeId): void {
    this.#pausedDirectories.set(directory, this.#options.clock.monotonicMs() + pauseMs);
  }

  #put(worker: WorkerId, { blockFile, bytes }: WholeBlockFile): Promise<boolean> {
    return new Promise((done) => {
      const queue = this.#queues.get(worker);
      if (queue === undefined) void this.#drain(worker, [{ blockFile, bytes, done }]);
      else queue.push({ blockFile, bytes, done });
    });
  }

  async #drain(worker: WorkerId, queue: Queued[]): Promise<void> {
    const { blocks, reservations, workers, clock, logger } = this.#options;
    this.#queues.set(worker, queue);
    try {
      while (queue.length > 0) {
        const token = await reservations.token(queue[0]!.blockFile.writeId);
        const files = leadingMessage(queue);
        await blocks.putWhole!(worker, { files, token });
        for (const each of queue.splice(0, files.length)) each.done(true);
      }
    } catch (error) {
      logger.debug({ worker, error: String(error) }, "small write failed; using streams");
      this.#pausedWorkers.set(worker, clock.monotonicMs() + pauseMs);
      if (hasCode(error, "Unavailable")) await workers.examine([worker]);
    }
    this.#queues.delete(worker);
    for (const each of queue) each.done(false);
  }
}

/** Returns the leading files that fit in one message and share a token. */
function leadingMessage(queue: readonly Queued[]): Queued[] {
  const { writeId } = queue[0]!.blockFile;
  let total = 0;
  const end = queue.findIndex(({ blockFile, bytes }, i) => {
    total += bytes.length;
    return i === maxPutFiles || total > maxPutBytes || blockFile.writeId !== writeId;
  });
  return queue.slice(0, end < 0 ? undefined : end);
}

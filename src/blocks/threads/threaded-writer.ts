/**
 * The main thread's plan for a write to a chain: which stream carries each batch. A large write starts
 * on a data thread and a small one here. While it is fast, it gains lanes on threads that have no
 * write (see write/lanes.ts).
 *
 * Invariant: the failure of any stream or thread fails the whole write, like a broken connection. The
 * caller sends its uncommitted data again.
 */
import { randomUUID } from "node:crypto";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Channel } from "../../lib/threads/channel.ts";
import type { ThreadPool } from "../../lib/threads/pool.ts";
import {
  type BlockClient,
  type BlockFileId,
  type BlockFileWriter,
  type FlushOptions,
  lengthOf,
  minThreadBytes,
  type WriteOptions,
} from "../types.ts";
import { checksumBatch, portable, type WriteFunctions, writeFunctions } from "../write/executor.ts";
import type { ClientThreadFunctions, Transfer, WriteRequest } from "./client-calls.ts";

/** A write may gain a lane after each of these, unless it took longer than `laneStepMs`. */
const laneStepBytes = 8 * 1024 * 1024;
/** Each lane has a window of its own. A slow link could not empty them all in time. */
const laneStepMs = 2000;
/**
 * After a write with lanes has failed, none get lanes for this long. A single stream survives the loss
 * of a downstream worker, and so lets the caller find out what is wrong with that worker.
 */
const lanePauseMs = 30_000;

type Functions = WriteFunctions<WriteRequest>;

/** A data thread, or the main thread itself. */
interface Runner extends Pick<Channel<Functions>, "call" | "notify"> {
  release(): void;
}

interface Stream {
  readonly id: number;
  readonly runner: Runner;
  /** The number of batches that it has not sent yet. */
  batches: number;
}

/** What the writes of one client share. */
export class ThreadedWrites {
  readonly threads: ThreadPool<ClientThreadFunctions>;
  readonly transfer: (worker: WorkerId, signal: AbortSignal) => Promise<Transfer>;
  readonly main: Runner;
  readonly streams = new Set<Stream>();
  lanesPausedUntilMs = 0;

  constructor(
    own: BlockClient,
    threads: ThreadedWrites["threads"],
    transfer: ThreadedWrites["transfer"],
  ) {
    this.threads = threads;
    this.transfer = transfer;
    const functions = writeFunctions<WriteRequest>(({ chain, blockFile, options }, control) =>
      own.openBlockFile(chain, blockFile, { ...options, ...control }),
    );
    const notify = (name: keyof Functions, ...args: unknown[]): unknown =>
      Reflect.apply(functions[name], undefined, args);
    const call = async (name: keyof Functions, ...args: unknown[]) => await notify(name, ...args);
    this.main = { call, notify, release: () => undefined } as Runner;
  }

  /** See `BlockClient.openBlockFile`. */
  async open(chain: readonly WorkerId[], blockFile: BlockFileId, options: WriteOptions) {
    const writer = new ThreadedWriter(this, blockFile, options);
    await writer.open(chain, options.signal);
    return writer;
  }
}

class ThreadedWriter implements BlockFileWriter {
  workers: readonly WorkerId[] = [];
  length: number;
  readonly #writes: ThreadedWrites;
  readonly #blockFile: BlockFileId;
  readonly #options: Omit<WriteOptions, "signal">;
  readonly #key = randomUUID();
  /** The stream that opened the block file, and then the lanes. */
  readonly #streams: Stream[] = [];
  /** Aborted with the first error, or when the write is closed. */
  readonly #ended = new AbortController();
  /** Where and when the current step towards a lane began. Undefined while none may be added. */
  #step: { readonly position: number; readonly startMs: number } | undefined;
  #turns = 0;
  #prefersDisk = false;
  #isClosed = false;

  constructor(writes: ThreadedWrites, blockFile: BlockFileId, options: WriteOptions) {
    const { resumeAt, token, degrade, silenceMs, isLarge } = options;
    this.#writes = writes;
    this.#blockFile = blockFile;
    this.#options = { resumeAt, token, degrade, silenceMs, isLarge };
    this.length = resumeAt;
    this.#beginStep();
  }

  /** Each stream sends one batch, and has the next one ready. */
  get maxWrites(): number {
    return 2 * this.#streams.length;
  }

  async open(chain: readonly WorkerId[], signal: AbortSignal): Promise<void> {
    const { threads, transfer, main } = this.#writes;
    const options = { ...this.#options, lane: { key: this.#key, joins: false } };
    const request = { chain, blockFile: this.#blockFile, options };
    let opened: Awaited<ReturnType<typeof openStream>>;
    if (options.isLarge === true && chain[0] !== undefined) {
      const connected = { ...request, transfer: await transfer(chain[0], signal) };
      const thread = await threads.acquireForLong();
      opened = thread && (await openStream(this.#writes, thread, connected, signal));
    }
    opened ??= (await openStream(this.#writes, main, request, signal))!;
    this.#streams.push(opened.stream);
    this.workers = opened.workers;
  }

  preferDisk(): void {
    const { id, runner } = this.#streams[0]!;
    if (!this.#prefersDisk) runner.notify("preferDisk", id);
    this.#prefersDisk = true;
  }

  /** Leaves the checksums cached with the chunks. */
  async write(...chunks: readonly Uint8Array[]): Promise<void> {
    const batch = { position: this.length, chunks };
    const length = lengthOf(chunks);
    this.length += length;
    const stream = length < minThreadBytes ? this.#streams[0]! : this.#leastBusy();
    const { id, runner } = stream;
    const sent = runner === this.#writes.main ? batch : portable(batch);
    const hasLanes = this.#streams.length > 1;
    this.#growIfDue();
    stream.batches++;
    checksumBatch(batch, await this.#run(() => runner.call("sendBatch", id, sent, hasLanes)));
    stream.batches--;
  }

  async flush({ sync, toDisk }: FlushOptions): Promise<void> {
    const { id, runner } = this.#streams[0]!;
    const options = { sync, toDisk };
    this.workers = await this.#run(() => runner.call("flushWrite", id, this.length, options));
  }

  async close({ keep }: { keep: boolean }): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    const { id, runner } = this.#streams[0]!;
    const isSound = !this.#ended.signal.aborted && this.#streams.every((each) => !each.batches);
    if (keep || isSound)
      this.workers = await this.#run(() => runner.call("closeWrite", id, this.length, { keep }));
    await this.abort();
  }

  async abort(): Promise<void> {
    this.#end(new WeirError("Cancelled", "Cannot write a block file: the write has ended"));
  }

  /** Returns the stream with the fewest batches, on a data thread if possible. Equal ones take turns. */
  #leastBusy(): Stream {
    const threaded = this.#streams.filter(({ runner }) => runner !== this.#writes.main);
    const fewest = Math.min(...threaded.map(({ batches }) => batches));
    const least = threaded.filter(({ batches }) => batches === fewest);
    return least[this.#turns++ % least.length] ?? this.#streams[0]!;
  }

  #beginStep(): void {
    this.#step = { position: this.length, startMs: performance.now() };
  }

  #growIfDue(): void {
    const step = this.#step;
    if (step === undefined || this.length - step.position < laneStepBytes) return;
    const nowMs = performance.now();
    if (nowMs - step.startMs > laneStepMs || nowMs < this.#writes.lanesPausedUntilMs) {
      this.#beginStep();
      return;
    }
    this.#step = undefined;
    // If a worker refuses the lane, this write asks for no more.
    this.#addLane().then(
      () => this.#beginStep(),
      () => undefined,
    );
  }

  async #addLane(): Promise<void> {
    const { threads, transfer, streams, main } = this.#writes;
    const { signal } = this.#ended;
    const lane = { key: this.#key, joins: true };
    const request = {
      chain: this.workers,
      blockFile: this.#blockFile,
      options: { ...this.#options, degrade: false, isLarge: true, lane },
      transfer: await transfer(this.workers[0]!, signal),
    };
    const thread = await threads.acquireForLong();
    if (thread === undefined) return;
    const hasThread = this.#streams.some(({ runner }) => runner !== main);
    if (hasThread && streams.values().some(({ runner }) => runner === thread)) {
      thread.release();
      return;
    }
    const { stream } = (await openStream(this.#writes, thread, request, signal)) ?? {};
    if (stream === undefined) return;
    if (signal.aborted || this.#isClosed) {
      endStream(this.#writes, stream);
      return;
    }
    this.#streams.push(stream);
    this.#watch(stream);
    if (this.#streams.length > 2) return;
    this.#watch(this.#streams[0]!);
    // The worker may still hold the end of the last batch, for which the lane would wait.
    await this.write();
  }

  /** A stream can fail after it has sent a batch. The others would then wait for that batch. */
  #watch({ id, runner }: Stream): void {
    this.#run(() => runner.call("watchWrite", id)).catch(() => undefined);
  }

  /** Makes a call. If it fails, ends all streams, and throws the first error of the write. */
  async #run<T>(call: () => Promise<T>): Promise<T> {
    const { signal } = this.#ended;
    signal.throwIfAborted();
    try {
      return await call();
    } catch (error) {
      if (!signal.aborted && this.#streams.length > 1)
        this.#writes.lanesPausedUntilMs = performance.now() + lanePauseMs;
      this.#end(error);
      throw signal.reason;
    }
  }

  #end(reason: unknown): void {
    this.#ended.abort(reason);
    for (const stream of this.#streams) endStream(this.#writes, stream);
  }
}

let lastId = 0;

/** Takes over an acquired runner. Returns undefined if it has no connection, and has sent nothing. */
async function openStream(
  writes: ThreadedWrites,
  runner: Runner,
  request: WriteRequest,
  signal: AbortSignal,
): Promise<{ stream: Stream; workers: readonly WorkerId[] } | undefined> {
  const stream = { id: ++lastId, runner, batches: 0 };
  const end = () => endStream(writes, stream);
  let workers: readonly WorkerId[] | undefined;
  writes.streams.add(stream);
  signal.addEventListener("abort", end);
  try {
    signal.throwIfAborted();
    const opening = runner.call("openWrite", stream.id, request);
    workers = await opening.finally(() => signal.throwIfAborted());
    return workers && { stream, workers };
  } finally {
    signal.removeEventListener("abort", end);
    if (workers === undefined) end();
  }
}

function endStream({ streams }: ThreadedWrites, stream: Stream): void {
  if (!streams.delete(stream)) return;
  stream.runner.notify("endWrite", stream.id);
  stream.runner.release();
}

/**
 * A dedicated thread for synchronous journal writes, so that commits do not queue behind metastore
 * I/O in libuv's thread pool. Data is passed in shared memory, and a futex wakes the thread.
 * Completion is sent as a message, which the event loop can await without spinning. That message
 * costs more than a small write to a fast disk, so the caller first waits briefly on a futex.
 */
import { once } from "node:events";
import { Worker } from "node:worker_threads";
import { assert } from "../lib/assert.ts";
import { timeoutSignal } from "../lib/clock.ts";
import { WeirError } from "../lib/errors.ts";

/** Larger writes are split into pieces. A crash between pieces is an ordinary torn write. */
const pieceBytes = 1024 * 1024;
/** How long shutdown waits for an in-flight write, which may hang forever on a bad disk. */
const stopTimeoutMs = 2000;
/**
 * A write of up to `maxBytes` blocks the event loop for up to `waitMs`. A larger one is a sign of
 * concurrent requests, which need the loop. After a timeout, the next writes do not block; their
 * number doubles up to `maxSkips`, so a slow disk costs almost nothing.
 */
const blocking = { maxBytes: 512, waitMs: 0.5, maxSkips: 1024 };

/**
 * The thread's source code. It is inline, so that the thread is ready to write as soon as it is
 * online.
 */
const program = `
const { parentPort, workerData } = require("node:worker_threads");
const { writeSync } = require("node:fs");
const words = new Int32Array(workerData.control);
const position = new Float64Array(workerData.control, 24, 1);
const data = new Uint8Array(workerData.data);
for (let seen = 0; ; ) {
  // The notification of a request can arrive after that request was served. Writing again would
  // race with the next request's data, and report that request as durable.
  while (Atomics.load(words, 0) === seen) Atomics.wait(words, 0, seen);
  seen = Atomics.load(words, 0);
  if (words[1] < 0) break;
  try {
    for (let at = 0; at < words[2]; ) {
      at += writeSync(words[1], data, at, words[2] - at, position[0] + at);
    }
    if (Atomics.exchange(words, 4, 0) === 1) Atomics.notify(words, 4);
    else parentPort.postMessage("");
  } catch (thrown) {
    parentPort.postMessage(String(thrown.message));
  }
  Atomics.store(words, 3, seen);
  Atomics.notify(words, 3);
}
`;

export class WriteThread {
  readonly #worker: Worker;
  /**
   * Shared control words: request count, descriptor (negative: exit), length, completed count, and
   * whether the caller is blocked. The thread reports a success by clearing that word if it is set.
   */
  readonly #words: Int32Array;
  readonly #position: Float64Array;
  readonly #data: Uint8Array;
  #pending: { resolve: () => void; reject: (error: Error) => void } | undefined;
  #failure: Error | undefined;
  /** Whether to stop the thread once the in-flight write completes. */
  #isEnding = false;
  #skipsLeft = 0;
  #nextSkips = 0;
  readonly #onProcessExit = () => this.#processExits();

  private constructor() {
    const control = new SharedArrayBuffer(32);
    const data = new SharedArrayBuffer(pieceBytes);
    this.#words = new Int32Array(control, 0, 5);
    this.#position = new Float64Array(control, 24, 1);
    this.#data = new Uint8Array(data);
    this.#worker = new Worker(program, {
      eval: true,
      execArgv: [],
      name: "journal",
      workerData: { control, data },
    });
    this.#worker.on("message", (problem: string) =>
      this.#settle(problem === "" ? undefined : new Error(problem)),
    );
    this.#worker.on("error", (error: Error) => this.#end(error));
    this.#worker.on("exit", () => {
      process.off("exit", this.#onProcessExit);
      this.#end(new Error("the journal's thread has ended"));
    });
    process.on("exit", this.#onProcessExit);
  }

  static async start(): Promise<WriteThread> {
    const thread = new WriteThread();
    await once(thread.#worker, "online");
    return thread;
  }

  /** Writes all of `bytes`, durably if the descriptor has O_DSYNC. Calls must not overlap. */
  async write(descriptor: number, bytes: Uint8Array, position: number): Promise<void> {
    for (let at = 0; at < bytes.length; at += pieceBytes) {
      await this.#writePiece(descriptor, bytes.subarray(at, at + pieceBytes), position + at);
    }
  }

  #writePiece(descriptor: number, bytes: Uint8Array, position: number): Promise<void> {
    assert(this.#pending === undefined, "two writes at a time");
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    this.#data.set(bytes);
    this.#words[1] = descriptor;
    this.#words[2] = bytes.length;
    this.#position[0] = position;
    const blocks = bytes.length <= blocking.maxBytes && this.#skipsLeft-- <= 0;
    Atomics.store(this.#words, 4, Number(blocks));
    this.#wake();
    return new Promise((resolve, reject) => {
      this.#pending = { resolve, reject };
      // Work that is already queued overlaps with the write.
      if (blocks) void Promise.resolve().then(() => this.#waitBriefly());
    });
  }

  /** Completes the write if it succeeds in time. Otherwise a message will report its outcome. */
  #waitBriefly(): void {
    Atomics.wait(this.#words, 4, 1, blocking.waitMs);
    const isWritten = Atomics.exchange(this.#words, 4, 0) === 0;
    this.#skipsLeft = isWritten ? 0 : this.#nextSkips;
    this.#nextSkips = isWritten ? 0 : Math.min(2 * this.#nextSkips + 1, blocking.maxSkips);
    if (isWritten) this.#settle(undefined);
  }

  /**
   * Stops the thread after the in-flight write completes.
   * @throws WeirError `Unavailable` if the write hangs; it may still complete until process exit
   */
  async stop(): Promise<void> {
    if (this.#failure !== undefined) return;
    if (this.#pending === undefined) this.#sendEnd();
    else this.#isEnding = true;
    const signal = timeoutSignal(stopTimeoutMs);
    try {
      await once(this.#worker, "exit", { signal });
    } catch (cause) {
      if (!signal.aborted) throw cause;
      this.#worker.unref();
      throw new WeirError(
        "Unavailable",
        "Cannot stop the journal's thread: a disk write is hanging",
        { cause },
      );
    }
  }

  /** Kills the process if a write hangs at exit, because Node would wait for the thread forever. */
  #processExits(): void {
    if (this.#pending === undefined) return;
    const requested = Atomics.load(this.#words, 0);
    const done = Atomics.load(this.#words, 3);
    if (done === requested || Atomics.wait(this.#words, 3, done, stopTimeoutMs) !== "timed-out")
      return;
    process.kill(process.pid, "SIGKILL");
  }

  #sendEnd(): void {
    this.#words[1] = -1;
    this.#wake();
  }

  #wake(): void {
    Atomics.add(this.#words, 0, 1);
    Atomics.notify(this.#words, 0);
  }

  #settle(error: Error | undefined): void {
    const pending = this.#pending;
    this.#pending = undefined;
    if (this.#isEnding && this.#failure === undefined) {
      this.#failure = new Error("the journal's thread has ended");
      this.#sendEnd();
    }
    if (error === undefined) pending?.resolve();
    else pending?.reject(error);
  }

  #end(error: Error): void {
    this.#failure ??= error;
    this.#settle(this.#failure);
  }
}

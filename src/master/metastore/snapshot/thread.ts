/**
 * A thread of its own reads the rows of a snapshot: finding them, checking them and making chunks of them takes nothing from the
 * commands. The event loop gets each chunk as one piece of memory. The thread begins when the first one is asked for.
 */
import type { Worker } from "node:worker_threads";
import { type ErrorCode, WeirError } from "../../../lib/errors.ts";
import { runningRelease, startThread } from "../../../lib/os/threads.ts";
import type { SnapshotReader, SnapshotSource } from "./state-snapshot.ts";
import type { KeyRange } from "../types.ts";

/** What the thread begins with. */
export interface ThreadData {
  readonly source: SnapshotSource;
  /** Of who starts it. */
  readonly release: string;
}

/** What the thread is told. A cursor begins with the first request for a chunk of it. */
export type ThreadRequest =
  | { readonly kind: "next"; readonly cursor: number; readonly range: KeyRange }
  | { readonly kind: "close"; readonly cursor: number }
  | { readonly kind: "end" };

/** Its answer to each `next`. */
export type ThreadReply =
  /** No chunk: this is the end of the range. */
  | { readonly kind: "chunk"; readonly cursor: number; readonly chunk: Uint8Array | undefined }
  | {
      readonly kind: "problem";
      readonly cursor: number;
      readonly code: ErrorCode;
      readonly message: string;
      /** What was read is not what was written. */
      readonly isDamage: boolean;
    };

interface Waiting {
  resolve(chunk: Uint8Array | undefined): void;
  reject(error: Error): void;
}

export class SnapshotThread implements SnapshotReader {
  readonly #source: SnapshotSource;
  readonly #onDamage: ((error: WeirError) => void) | undefined;
  #worker: Worker | undefined;
  #exited = Promise.resolve();
  /** Who waits for a chunk, by cursor. */
  readonly #waiting = new Map<number, Waiting>();
  #cursors = 0;
  #failure: WeirError | undefined;

  /** `onDamage` is told when what is read is not what was written. */
  constructor(source: SnapshotSource, onDamage: ((error: WeirError) => void) | undefined) {
    this.#source = source;
    this.#onDamage = onDamage;
  }

  /** @throws WeirError `Corrupt`; `Unavailable` when the thread ends */
  async *chunks(range: KeyRange): AsyncGenerator<Uint8Array, void, undefined> {
    const cursor = ++this.#cursors;
    try {
      for (;;) {
        const chunk = await this.#next(cursor, range);
        if (chunk === undefined) return;
        yield chunk;
      }
    } finally {
      this.#tell({ kind: "close", cursor });
    }
  }

  async close(): Promise<void> {
    this.#fail("it is closed");
    this.#tell({ kind: "end" });
    await this.#exited;
  }

  #next(cursor: number, range: KeyRange): Promise<Uint8Array | undefined> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    this.#worker ??= this.#start();
    return new Promise((resolve, reject) => {
      this.#waiting.set(cursor, { resolve, reject });
      this.#tell({ kind: "next", cursor, range });
    });
  }

  #start(): Worker {
    const workerData: ThreadData = { source: this.#source, release: runningRelease };
    const worker = startThread("master/metastore/snapshot/reader", {
      name: "snapshot",
      workerData,
    });
    worker.on("message", (reply: ThreadReply) => this.#hear(reply));
    worker.on("error", (thrown: unknown) => this.#fail(String(thrown), thrown));
    this.#exited = new Promise((resolve) => {
      worker.once("exit", () => {
        this.#fail("its thread has ended");
        resolve();
      });
    });
    return worker;
  }

  #tell(request: ThreadRequest): void {
    this.#worker?.postMessage(request);
  }

  #hear(reply: ThreadReply): void {
    const waiting = this.#waiting.get(reply.cursor);
    this.#waiting.delete(reply.cursor);
    if (reply.kind === "chunk") {
      waiting?.resolve(reply.chunk);
      return;
    }
    const error = new WeirError(reply.code, reply.message);
    if (reply.isDamage) this.#onDamage?.(error);
    waiting?.reject(error);
  }

  /** Nobody gets a chunk any more. */
  #fail(reason: string, cause?: unknown): void {
    const message = `Cannot read a snapshot of "${this.#source.path}": ${reason}`;
    this.#failure ??= new WeirError("Unavailable", message, { cause });
    for (const waiting of this.#waiting.values()) waiting.reject(this.#failure);
    this.#waiting.clear();
  }
}

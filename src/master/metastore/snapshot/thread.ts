/**
 * Reads, verifies and encodes snapshot rows on a worker thread, so that commands are not slowed.
 * The thread starts when the first chunk is requested.
 */
import type { Worker } from "node:worker_threads";
import { type ErrorCode, WeirError } from "../../../lib/errors.ts";
import { runningRelease, startThread } from "../../../lib/os/threads.ts";
import type { SnapshotReader, SnapshotSource } from "./state-snapshot.ts";
import type { KeyRange } from "../types.ts";

/** Input of the reader thread. */
export interface ThreadData {
  readonly source: SnapshotSource;
  /** The Weir release that the parent thread is running. */
  readonly release: string;
}

/** A request to the reader thread. The first `next` for a cursor opens it. */
export type ThreadRequest =
  | { readonly kind: "next"; readonly cursor: number; readonly range: KeyRange }
  | { readonly kind: "close"; readonly cursor: number }
  | { readonly kind: "end" };

/** The response to a `next` request. */
export type ThreadReply =
  /** An undefined chunk marks the end of the range. */
  | { readonly kind: "chunk"; readonly cursor: number; readonly chunk: Uint8Array | undefined }
  | {
      readonly kind: "problem";
      readonly cursor: number;
      readonly code: ErrorCode;
      readonly message: string;
      /** Whether corruption caused the error. */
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
  /** Pending chunk requests, by cursor. */
  readonly #waiting = new Map<number, Waiting>();
  #cursors = 0;
  #failure: WeirError | undefined;

  /** `onDamage` is called when corruption is detected. */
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
      this.#post({ kind: "close", cursor });
    }
  }

  async close(): Promise<void> {
    this.#fail("it is closed");
    this.#post({ kind: "end" });
    await this.#exited;
  }

  #next(cursor: number, range: KeyRange): Promise<Uint8Array | undefined> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    this.#worker ??= this.#start();
    return new Promise((resolve, reject) => {
      this.#waiting.set(cursor, { resolve, reject });
      this.#post({ kind: "next", cursor, range });
    });
  }

  #start(): Worker {
    const workerData: ThreadData = { source: this.#source, release: runningRelease };
    const worker = startThread("master/metastore/snapshot/reader", {
      name: "snapshot",
      workerData,
    });
    worker.on("message", (reply: ThreadReply) => this.#onReply(reply));
    worker.on("error", (thrown: unknown) => this.#fail(String(thrown), thrown));
    this.#exited = new Promise((resolve) => {
      worker.once("exit", () => {
        this.#fail("the worker thread exited");
        resolve();
      });
    });
    return worker;
  }

  #post(request: ThreadRequest): void {
    this.#worker?.postMessage(request);
  }

  #onReply(reply: ThreadReply): void {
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

  /** Rejects all pending and future requests. */
  #fail(reason: string, cause?: unknown): void {
    const message = `Cannot read a snapshot of "${this.#source.path}": ${reason}`;
    this.#failure ??= new WeirError("Unavailable", message, { cause });
    for (const waiting of this.#waiting.values()) waiting.reject(this.#failure);
    this.#waiting.clear();
  }
}

/**
 * Hashes large streams in worker threads. MD5 and SHA-256 cost more than the rest of an upload, and
 * would limit all uploads of a gateway to one core.
 */
import { createHash } from "node:crypto";
import { availableParallelism } from "node:os";
import { Worker } from "node:worker_threads";

/**
 * A stream's chunks are sent to a thread in batches, limited in bytes and in number of chunks. A
 * stream that ends before its first batch is full is hashed on the main thread.
 */
const batchBytes = 384 * 1024;
const batchChunks = 256;
/** Data reaches a thread through a fixed number of slots in shared memory. */
const slotBytes = 512 * 1024;
const slotCount = 8;
const maxThreads = Math.min(4, availableParallelism());

/**
 * The code of a hashing thread. It answers messages in order. A message without a byte range ends
 * its stream.
 */
const program = `
  const { createHash } = require("node:crypto");
  const { parentPort, workerData: memory } = require("node:worker_threads");
  const streams = new Map();
  parentPort.on("message", ({ stream: { id, algorithms }, range }) => {
    const hashes = streams.get(id) ?? algorithms.map((name) => createHash(name));
    if (range === undefined) {
      streams.delete(id);
      return parentPort.postMessage(hashes.map((hash) => hash.digest("hex")));
    }
    streams.set(id, hashes);
    for (const hash of hashes) hash.update(memory.subarray(...range));
    parentPort.postMessage([]);
  });
`;

interface Stream {
  readonly id: number;
  readonly algorithms: readonly ("md5" | "sha256")[];
}

class HashThread {
  readonly #memory = new Uint8Array(new SharedArrayBuffer(slotCount * slotBytes));
  readonly #worker = new Worker(program, { eval: true, execArgv: [], workerData: this.#memory });
  readonly #replies: ((digests: string[]) => void)[] = [];
  /** For each slot, a promise that resolves when its latest user has finished with it. */
  readonly #released: Promise<unknown>[] = [];
  #nextSlot = 0;

  constructor() {
    this.#worker.on("message", (digests: string[]) => {
      this.#replies.shift()!(digests);
      if (this.#replies.length === 0) this.#worker.unref();
    });
  }

  /** Resolves once `chunks`, which must fit in a slot, are on their way to the thread. */
  update(stream: Stream, chunks: readonly Uint8Array[]): Promise<void> {
    const slot = this.#nextSlot++ % slotCount;
    return new Promise((resolve) => {
      this.#released[slot] = Promise.resolve(this.#released[slot]).then(() => {
        let end = slot * slotBytes;
        for (const chunk of chunks) {
          // TypedArray.set copies unaligned data into shared memory byte by byte; fill does not.
          Buffer.from(this.#memory.buffer, end, chunk.length).fill(chunk);
          end += chunk.length;
        }
        resolve();
        return this.send(stream, [slot * slotBytes, end]);
      });
    });
  }

  send(stream: Stream, range?: [number, number]): Promise<string[]> {
    this.#worker.ref();
    this.#worker.postMessage({ stream, range });
    return new Promise((resolve) => this.#replies.push(resolve));
  }
}

const threads: HashThread[] = [];
let nextThread = 0;
let nextId = 0;

/** The hashes of one stream. Always call `end`, which frees their state in the thread. */
export class StreamHashes {
  readonly #stream: Stream;
  readonly #batch: Uint8Array[] = [];
  #size = 0;
  #thread: HashThread | undefined;

  constructor(algorithms: Stream["algorithms"]) {
    this.#stream = { id: nextId++, algorithms };
  }

  /** Adds bytes, which must not change afterwards. Await the result before the next call. */
  async update(bytes: Uint8Array): Promise<void> {
    for (let offset = 0; offset < bytes.length;) {
      const chunk = bytes.subarray(offset, offset + slotBytes - this.#size);
      offset += chunk.length;
      this.#size += chunk.length;
      if (this.#batch.push(chunk) < batchChunks && this.#size < batchBytes) continue;
      this.#size = 0;
      this.#thread ??= threads[nextThread++ % maxThreads] ??= new HashThread();
      await this.#thread.update(this.#stream, this.#batch.splice(0));
    }
  }

  /** Returns the digests in hex, in the order of the algorithms. */
  async end(): Promise<string[]> {
    if (this.#thread === undefined) {
      return this.#stream.algorithms.map((name) =>
        this.#batch.reduce((hash, chunk) => hash.update(chunk), createHash(name)).digest("hex"),
      );
    }
    await this.#thread.update(this.#stream, this.#batch.splice(0));
    return this.#thread.send(this.#stream);
  }
}

/**
 * Copies a stream into the buffers that the main thread names, one call for each, and checksums them.
 * Over TLS, a stream's chunks have only 16 KiB. No other code sees them.
 *
 * Invariant: a buffer is written only during its call, so its owner knows when it can reuse it.
 */
import { IncomingMessage } from "node:http";
import { finished, type Readable } from "node:stream";
import { chunkChecksumsOf } from "../../lib/codec/chunk-checksums.ts";
import { copyBytes, recycle } from "../../lib/memory/buffer-pool.ts";

/** A stream runs this far ahead of the calls. A short response thus frees its connection at once. */
const maxPendingBytes = 256 * 1024;
/**
 * A slow stream is passed on after a delay, so that readers and timeouts see progress. The delay
 * doubles with each call, because calls are what the main thread pays for.
 */
const batchingMs = { first: 25, max: 400 };
/** Smaller buffers may be part of Node's pool. */
const minFreedBytes = 16 * 1024;

/** An error as a value. A thrown one would lose its system code between threads. */
export interface Failure {
  readonly name: string;
  readonly message: string;
  readonly code?: string | undefined;
  readonly redirectTo?: number | undefined;
}

export interface Received {
  readonly length: number;
  /** As from `checksumsOf`. */
  readonly crcs: readonly number[];
  /** Set by the last call. The bytes before a failure are valid. */
  readonly end: Failure | "complete" | undefined;
  /** For a stream from another worker: how long that has waited for the UFS. */
  readonly ufsMs?: number;
}

/** Returns the checksums of the bytes' share of each unit. Units count from the start of their buffer. */
export function checksumsOf(bytes: Uint8Array): number[] {
  return [...chunkChecksumsOf(bytes, bytes.byteOffset)];
}

export function failureOf(thrown: unknown): Failure {
  const { name, message, code, redirectTo } = thrown as Failure;
  return { name, message, code, redirectTo };
}

export class Intake {
  readonly #source: Readable;
  /** The chunks that are not copied yet, except for the first `#skippedBytes`. */
  readonly #pending: Uint8Array[] = [];
  #skippedBytes = 0;
  #pendingBytes = 0;
  #missingBytes: number;
  #end: Received["end"];
  #batchMs = batchingMs.first;
  /** Set during a call. */
  #onChange: (() => void) | undefined;

  /** Knowing the stream's `length` saves the call that would find only its end. */
  constructor(source: Readable, length: number) {
    this.#source = source;
    this.#missingBytes = length;
    source.on("data", (chunk: Uint8Array) => {
      this.#pending.push(chunk);
      this.#pendingBytes += chunk.length;
      this.#missingBytes -= chunk.length;
      if (this.#missingBytes === 0) this.#end ??= "complete";
      this.#onChange?.();
      if (this.#pendingBytes > maxPendingBytes) source.pause();
    });
    finished(source, (error) => this.stop(error ? failureOf(error) : "complete"));
  }

  get isAwaited(): boolean {
    return this.#onChange !== undefined;
  }

  /** Fills the start of `target`, with at least one byte unless the stream ends. */
  receive(target: Uint8Array): Promise<Received> {
    return new Promise((resolve) => {
      let length = 0;
      let isDue = false;
      const onChange = () => {
        length += this.#copyTo(target, length);
        const end = this.#pendingBytes === 0 ? this.#end : undefined;
        if (end === undefined && (length === 0 || (length < target.length && !isDue))) return;
        clearTimeout(timer);
        this.#onChange = undefined;
        resolve({ length, crcs: checksumsOf(target.subarray(0, length)), end });
      };
      const timer = setTimeout(() => {
        isDue = true;
        onChange();
      }, this.#batchMs);
      this.#batchMs = Math.min(2 * this.#batchMs, batchingMs.max);
      this.#onChange = onChange;
      onChange();
      if (this.#pendingBytes <= maxPendingBytes) this.#source.resume();
    });
  }

  /** Ends the stream after the bytes that have arrived. Only the first reason counts. */
  stop(reason: Failure | "complete"): void {
    this.#end ??= reason;
    this.#onChange?.();
  }

  #copyTo(target: Uint8Array, start: number): number {
    let at = start;
    while (at < target.length && this.#pending.length > 0) {
      const chunk = this.#pending[0]!;
      const piece = chunk.subarray(this.#skippedBytes, this.#skippedBytes + target.length - at);
      copyBytes(piece, target, at);
      at += piece.length;
      this.#skippedBytes += piece.length;
      if (this.#skippedBytes < chunk.length) break;
      this.#skippedBytes = 0;
      this.#free(this.#pending.shift()!);
    }
    this.#pendingBytes -= at - start;
    return at - start;
  }

  /** Lets the next chunk reuse the memory, which would otherwise wait for a garbage collection. */
  #free(chunk: Uint8Array): void {
    const { buffer, length } = chunk;
    if (!(this.#source instanceof IncomingMessage)) recycle(chunk);
    else if (length >= minFreedBytes && length === buffer.byteLength)
      (buffer as ArrayBuffer).transfer(0);
  }
}

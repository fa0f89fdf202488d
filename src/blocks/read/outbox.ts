/** Sends the parts of one request's ranges as credit allows. Those that wait together leave together. */
import { setImmediate as nextIteration } from "node:timers/promises";
import { partOf } from "../../lib/codec/chunk-checksums.ts";
import { SendWindow, smallestChunkBytes } from "../flow-control/credit.ts";
import type { SendingThreads, ServerStream } from "../server-stream.ts";
import { lengthOf, type Part } from "./send-parts.ts";

interface Queued {
  readonly part: Part;
  resolve(): void;
  reject(error: unknown): void;
}

export class Outbox {
  readonly window: SendWindow;
  readonly #stream: ServerStream;
  readonly #threads: SendingThreads | undefined;
  readonly #rangeCount: number;
  readonly #queue: Queued[] = [];
  #isDraining = false;

  constructor(
    stream: ServerStream,
    credit: number,
    threads: SendingThreads | undefined,
    rangeCount: number,
  ) {
    this.window = new SendWindow(credit);
    this.#stream = stream;
    this.#threads = threads;
    this.#rangeCount = rangeCount;
    stream.onMessage = ({ header }) => {
      if (header.kind === "grant") this.window.grant(header.bytes);
    };
    stream.onAbort = (reason) => this.window.abort(reason);
  }

  /** The part's memory or file is in use until the call ends. @throws as `sendParts` */
  send(part: Part): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#queue.push({ part, resolve, reject });
      if (!this.#isDraining) void this.#drain();
    });
  }

  async #drain(): Promise<void> {
    const stream = this.#stream;
    this.#isDraining = true;
    while (this.#queue.length > 0) {
      if (this.#rangeCount > 1) await nextIteration();
      stream.stopIoTimeout();
      const queued = this.#queue.splice(0);
      try {
        await this.#sendAll(queued.map(({ part }) => part));
        for (const each of queued) each.resolve();
      } catch (error) {
        for (const each of queued) each.reject(error);
      }
      stream.startIoTimeout();
    }
    this.#isDraining = false;
  }

  /** Credit is spent only on success, because the same bytes follow a failure again. */
  async #sendAll(parts: Part[]): Promise<void> {
    const { window } = this;
    while (parts.length > 0) {
      if (window.available < lengthOf(parts[0]!))
        await window.has(Math.min(lengthOf(parts[0]!), smallestChunkBytes));
      const ready = takeUpTo(parts, window.available);
      await this.#stream.sendParts(ready, this.#threads);
      await window.take(0, lengthOf(...ready));
    }
  }
}

/** Removes the first `bytes` from `parts`, and returns them. A stored part is never divided. */
function takeUpTo(parts: Part[], bytes: number): Part[] {
  let [count, left] = [0, bytes];
  while (count < parts.length && lengthOf(parts[count]!) <= left) left -= lengthOf(parts[count++]!);
  if (count > 0) return parts.splice(0, count);
  const { range, offset, data } = parts[0]!;
  if (!(data instanceof Uint8Array)) return parts.splice(0, 1);
  parts[0] = { range, offset: offset + bytes, data: partOf(data, bytes, data.length) };
  return [{ range, offset, data: partOf(data, 0, bytes) }];
}

/**
 * Makes loads yield to programs that are reading. Turns in the fetch queue are not enough for that: a load
 * would still have most of the requests in flight, and with them most of the bandwidth.
 *
 * Invariant: each mount's loads always have one fetch in flight, so readers never stop a load.
 */
import type { Clock } from "../../lib/clock.ts";
import type { MountId } from "../../lib/ids.ts";

/** The part of the fetches' memory that loads keep while there are readers. */
const yieldingShare = 1 / 8;
/** A program computes between its reads, and would otherwise find the link full each time. */
const readerPauseMs = 1000;
/** A small object costs its request rather than its bytes. */
const maxRequests = 320;

interface Loads {
  inFlightBytes: number;
  /** In the order of arrival, by fetch. */
  readonly waiting: Map<object, { readonly bytes: number; readonly start: () => void }>;
}

export class LoadGate {
  readonly #maxBytes: number;
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #mounts = new Map<MountId, Loads>();
  #reads = 0;
  #readMs = Number.NEGATIVE_INFINITY;

  /** @param maxBytes What the loads of one mount may have in flight without readers */
  constructor(maxBytes: number, clock: Pick<Clock, "monotonicMs">) {
    this.#maxBytes = maxBytes;
    this.#clock = clock;
  }

  /** Runs a fetch for a reader. */
  async read(work: () => Promise<void>): Promise<void> {
    this.#reads += 1;
    try {
      await work();
    } finally {
      this.#reads -= 1;
      this.noteRead();
    }
  }

  /** Passes on a read that bypasses the cache. It does not count while its reader is not taking any. */
  async *stream<T>(chunks: AsyncIterable<T>): AsyncIterable<T> {
    this.#reads += 1;
    try {
      for await (const chunk of chunks) {
        this.#reads -= 1;
        this.noteRead();
        try {
          yield chunk;
        } finally {
          this.#reads += 1;
        }
      }
    } finally {
      this.#reads -= 1;
    }
  }

  /** Call for a miss that may bypass the cache, and so have no fetch. */
  noteRead(): void {
    this.#readMs = this.#clock.monotonicMs();
  }

  /** Runs a fetch of a load, once the readers leave room for it. */
  async load(
    fetch: object,
    { mountId, length }: { readonly mountId: MountId; readonly length: number },
    work: () => Promise<void>,
  ): Promise<void> {
    const bytes = Math.max(length, Math.floor(this.#maxBytes / maxRequests));
    const loads = this.#mounts.getOrInsert(mountId, { inFlightBytes: 0, waiting: new Map() });
    await new Promise<void>((start) => {
      loads.waiting.set(fetch, { bytes, start });
      this.#serve(loads);
    });
    try {
      await work();
    } finally {
      loads.inFlightBytes -= bytes;
      this.#serve(loads);
      if (loads.inFlightBytes === 0) this.#mounts.delete(mountId);
    }
  }

  /** Starts a load's fetch at once, because a reader now waits for it. */
  release(fetch: object, mountId: MountId): void {
    const loads = this.#mounts.get(mountId);
    const waiting = loads?.waiting.get(fetch);
    if (loads === undefined || waiting === undefined) return;
    loads.waiting.delete(fetch);
    loads.inFlightBytes += waiting.bytes;
    waiting.start();
  }

  #serve(loads: Loads): void {
    const hasReaders = this.#reads > 0 || this.#clock.monotonicMs() < this.#readMs + readerPauseMs;
    const limitBytes = this.#maxBytes * (hasReaders ? yieldingShare : 1);
    for (const [fetch, { bytes, start }] of loads.waiting) {
      if (loads.inFlightBytes > 0 && loads.inFlightBytes + bytes > limitBytes) return;
      loads.waiting.delete(fetch);
      loads.inFlightBytes += bytes;
      start();
    }
  }
}

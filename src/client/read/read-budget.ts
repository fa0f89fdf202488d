/** Limits the memory and the requests that a client uses ahead of its readers, across all files. */
import { type Clock, systemClock } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { memoryFor } from "../../lib/memory/limit.ts";

/** Leaves a quarter of a connection's 512 block streams to reads that a program waits for. */
const maxFetches = 384;
/** Limits the parts of one stream if the file is fragmented. */
const windowBytesPerPart = 1024 * 1024;

export function readMemoryBytes({ client }: Config): number {
  return client.readAheadBytes ?? memoryFor("reads");
}

/** A stream of streams.ts, as the budget sees it. */
interface Stream {
  readonly end: number;
  readonly heldBytes: number;
  readonly readAt: number;
  readonly parts: { readonly size: number };
  readonly window: { readonly bytes: number };
  restart(offset: number): void;
}

export class ReadBudget {
  usedBytes = 0;
  /** The parts and loads of all streams that are in flight. */
  fetches = 0;
  /** The bytes that all streams have read. Serves as the clock by which streams become idle. */
  readBytes = 0;
  /** The streams that have parts, least recently read first. */
  readonly streams = new Set<Stream>();
  /** The bytes that all windows may have waiting in the workers' caches. */
  cacheBytes: () => number = () => 0;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly #limitBytes: number;

  constructor(limitBytes = memoryFor("reads"), clock: Pick<Clock, "monotonicMs"> = systemClock) {
    this.#limitBytes = limitBytes;
    this.clock = clock;
  }

  get cacheShareBytes(): number {
    return this.cacheBytes() / Math.max(1, this.streams.size);
  }

  get mayFetch(): boolean {
    return this.fetches < maxFetches;
  }

  /**
   * Returns whether a holder of `heldBytes` may have `bytes` more. It gets at most as much as stays
   * free, which divides the memory evenly among the busy streams and the prefetched files.
   */
  fits(heldBytes: number, bytes: number): boolean {
    return heldBytes + bytes <= this.#limitBytes - this.usedBytes;
  }

  /** Returns whether a stream may have a part of `bytes`. Idle streams give their memory up for it. */
  allows(stream: Stream, bytes: number): boolean {
    const fits = () => this.fits(stream.heldBytes, bytes);
    for (const other of this.streams) {
      if (fits() || other === stream || this.readBytes - other.readAt < this.#limitBytes) break;
      other.restart(other.end);
    }
    return fits() && this.mayFetch && stream.parts.size < stream.window.bytes / windowBytesPerPart;
  }
}

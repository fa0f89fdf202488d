/**
 * The client's side of reads. A caller asks for one range. Short ranges and hints that are asked of
 * one worker at about the same time share a request (read-stream.ts), so a list of files costs as few
 * messages as the opens of many programs, and neither needs a protocol of its own.
 *
 * A worker sends stored data unverified. After a mismatch, the reader therefore asks for the rest
 * with `verify`, which makes the worker find the damage, and use the UFS if it can.
 */
import type { WorkerId } from "../../lib/ids.ts";
import { recycle } from "../../lib/memory/buffer-pool.ts";
import { whenIdle } from "../nats-connection/coalescing.ts";
import type { BlockRead, ReadControl } from "../types.ts";
import { isShort, splitRequests } from "./limits.ts";
import { type ReadOptions, ReadStream, WantedRange } from "./read-stream.ts";
import { addToGroup } from "../../lib/collections/groups.ts";

export class RangeReader {
  readonly #options: ReadOptions;
  /** The ranges that wait for others, by worker, user and purpose. */
  readonly #gathered = new Map<string, WantedRange[]>();
  readonly #wanted = new Set<WantedRange>();

  constructor(options: ReadOptions) {
    this.#options = options;
    const { closing } = options;
    closing.addEventListener("abort", () => {
      for (const range of this.#wanted) range.cancel(closing.reason as Error);
    });
  }

  /** Implements `BlockClient.read`. */
  async *read(
    worker: WorkerId,
    request: BlockRead,
    control: ReadControl,
  ): AsyncIterable<Uint8Array> {
    const { signal } = control;
    signal?.throwIfAborted();
    this.#options.closing.throwIfAborted();
    const range = new WantedRange(worker, request, control);
    const onAbort = () => range.cancel(signal!.reason as Error);
    signal?.addEventListener("abort", onAbort);
    this.#wanted.add(range);
    this.#submit(range);
    try {
      for (;;) {
        const chunk = range.received.shift();
        if (chunk !== undefined) {
          yield chunk;
          range.stream?.consumed(range, chunk.length);
        } else if (range.state === "open") await range.changed();
        else if (range.state === "done") return;
        else if (range.state === "mismatched" && request.verify !== true) break;
        else throw range.failure!;
      }
    } finally {
      signal?.removeEventListener("abort", onAbort);
      this.#wanted.delete(range);
      range.received.forEach(recycle);
      range.leave();
    }
    const rest = {
      offset: range.nextOffset,
      length: range.endOffset - range.nextOffset,
      verify: true,
    };
    // Without a reader's id, the request is not redirected away from the damage.
    yield* this.read(worker, { ...request, ...rest, reader: undefined }, control);
  }

  #submit(range: WantedRange): void {
    const { worker, request, control } = range;
    if (!isShort(request) || control.isUrgent === true) {
      new ReadStream(this.#options, [range]).start();
      return;
    }
    // A worker charges a request to one user. A reader must not wait behind loads.
    const key = `${worker} ${request.keep} ${request.token?.owner}`;
    addToGroup(this.#gathered, key, range);
    whenIdle(this.#sendGathered);
  }

  readonly #sendGathered = (): void => {
    for (const ranges of this.#gathered.values()) {
      for (const some of splitRequests(ranges.filter(({ state }) => state === "open")))
        new ReadStream(this.#options, some).start();
    }
    this.#gathered.clear();
  };
}

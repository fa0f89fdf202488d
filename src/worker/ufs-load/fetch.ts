/**
 * A fetch of adjacent pages. A long one has one buffer of shared memory: a data thread receives into it,
 * libuv's threads store it, and data threads send it to remote readers.
 *
 * Invariant: nobody keeps a view of that buffer, except between `retain` and `recycle`.
 */
import { setMaxListeners } from "node:events";
import { BlockChecksums } from "../../blocks/block-checksums.ts";
import { pageBytes } from "../../blocks/pages.ts";
import {
  chunkChecksumsOf,
  partOf,
  rememberChunkChecksums,
} from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import { copyBytes, recycle, retain, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { copyOnThread } from "../../ufs/transfers/movers.ts";
import type { MissReason } from "../storage/cache-uses.ts";
import { UfsTime } from "./ufs-time.ts";

/** Bytes [from, to) of a block. Readers follow them in memory until the fetch releases them. */
export class Fetch {
  readonly from: number;
  readonly to: number;
  /** The signals of all who have joined. A queued fetch is skipped if they have all left. */
  readonly signals = new Set<AbortSignal>();
  /** Why the pages are stored. Undefined if they are not admitted. */
  reason: MissReason | undefined;
  /** The fetch asks the stripe's owner. Applies until `isPastPeers`. */
  isForwarded = false;
  /** The fetch has left the queue. */
  isStarted = false;
  /** A redirected read has started the fetch, so more readers will follow. */
  isHot = false;
  isPastPeers = false;
  /** Nobody waits for the bytes yet. */
  isBackground = false;
  readonly ufsTime = new UfsTime();
  /** A short fetch has ordinary memory instead, which its readers may keep. */
  readonly isShared: boolean;
  isReleased = false;
  /** The block offset up to which bytes have arrived. */
  end: number;
  /** `fetched` means that the UFS has confirmed the version; `over`, that storing has ended too. */
  state: "running" | "fetched" | "over" = "running";
  /** Why the bytes did not arrive, and why they were not stored. */
  failure: WeirError | undefined;
  refusal: WeirError | undefined;
  /** It is taken only when the first bytes are due, because a fetch may be queued for long. */
  #memory: Uint8Array | undefined;
  readonly #checksums = new BlockChecksums();
  readonly #waiting = new Set<() => void>();

  constructor(from: number, to: number, isShared = to - from > pageBytes) {
    this.isShared = isShared;
    this.from = from;
    this.to = to;
    this.end = from;
  }

  join(signal: AbortSignal): void {
    if (this.state === "running") this.signals.add(signal);
  }

  get isAbandoned(): boolean {
    for (const { aborted } of this.signals) if (!aborted) return false;
    return true;
  }

  /** Returns the memory from block offset `offset` on. See `ChunkMemory`. */
  readonly memoryAt = (offset: number): Uint8Array => {
    if (this.isReleased) throw new WeirError("Cancelled", "Cannot continue a fetch: it has ended");
    const length = this.to - this.from;
    this.#memory ??= this.isShared ? sharedBuffer(length) : Buffer.allocUnsafeSlow(length);
    return this.#memory.subarray(offset - this.from);
  };

  /** Takes over the next chunk, which may already lie in its place. */
  add(chunk: Uint8Array): void {
    this.#checksums.add(chunk);
    if (!this.isShared && chunk.length === this.to - this.from) this.#memory = chunk;
    else if (chunk.buffer !== this.#memory?.buffer) {
      copyBytes(chunk, this.memoryAt(this.end));
      recycle(chunk);
    }
    this.end += chunk.length;
    this.wake();
  }

  /** Returns the bytes that have arrived, with their cached checksums. */
  bytes(): Uint8Array {
    const bytes = this.memoryAt(this.from).subarray(0, this.end - this.from);
    rememberChunkChecksums(bytes, this.#checksums.info().crcs);
    return bytes;
  }

  /** Returns bytes [from, to) of the block for the caller to keep. `spare` may be used for a copy. */
  slice(from: number, to: number, spare?: Uint8Array): Uint8Array {
    const part = partOf(this.bytes(), from - this.from, to - this.from);
    return this.isShared ? copyOf(part, from, spare) : part;
  }

  /** Like `slice`, on a data thread, for as many bytes as fit in `memory`. See `ChunkMemory`. */
  async copyInto(memory: Uint8Array, from: number, to: number): Promise<Uint8Array> {
    const start = from - this.from;
    const part = retain(
      partOf(this.bytes(), start, Math.min(to - this.from, start + memory.length)),
    );
    const copy = retain(memory.subarray(0, part.length));
    rememberChunkChecksums(copy, chunkChecksumsOf(part, start), start);
    await copyOnThread(part, copy).finally(() => [part, copy].forEach(recycle));
    return copy;
  }

  /** Gives up shared memory. Slow readers continue from the disk, so that they tie up no more than a page. */
  release(): void {
    if (!this.isShared || this.isReleased) return;
    this.isReleased = true;
    if (this.#memory !== undefined) recycle(this.#memory);
    this.#memory = undefined;
  }

  wake(): void {
    for (const wake of this.#waiting) wake();
  }

  /** Waits for a condition on this fetch. Rejects if the fetch fails first, or `signal` aborts. */
  async until(isMet: () => boolean, signal: AbortSignal): Promise<void> {
    if (!isMet() && this.failure === undefined && !signal.aborted) {
      const noteWait = this.ufsTime.observe(signal);
      await new Promise<void>((resolve) => {
        const wake = (): void => {
          if (!isMet() && this.failure === undefined && !signal.aborted) return;
          this.#waiting.delete(wake);
          signal.removeEventListener("abort", wake);
          resolve();
        };
        this.#waiting.add(wake);
        // One request or task may wait for many fetches.
        setMaxListeners(0, signal);
        signal.addEventListener("abort", wake);
      });
      noteWait();
    }
    signal.throwIfAborted();
    if (this.failure !== undefined) throw this.failure;
  }
}

/** Copies a chunk that lies at `position` of its block, with its checksums. */
function copyOf(chunk: Uint8Array, position: number, spare: Uint8Array | undefined): Uint8Array {
  const copy = spare?.subarray(0, chunk.length) ?? Buffer.allocUnsafeSlow(chunk.length);
  copyBytes(chunk, copy);
  rememberChunkChecksums(copy, chunkChecksumsOf(chunk, position), position);
  return copy;
}

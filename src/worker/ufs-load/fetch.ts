/** Fetches of adjacent pages, and the queue that bounds their memory. */
import { setMaxListeners } from "node:events";
import { recycle } from "../../lib/memory/buffer-pool.ts";
import { pageBytes } from "../../blocks/pages.ts";
import type { Demand, Sent } from "../../blocks/types.ts";
import type { WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { MissReason } from "../eviction/cache-uses.ts";

const MiB = 1024 * 1024;
/** A small fetch counts as this much, which limits the number of requests. */
const minBytes = MiB;
/** The largest chunk that is copied out of a fetch. */
const pieceBytes = 512 * 1024;

/**
 * The longest chain of other workers' fetches that a miss may wait for: none, the owner's, or a
 * relay's and the owner's.
 */
export type Hops = 0 | 1 | 2;

/** Bytes [from, to) of a block. Readers follow them in memory until the fetch releases them. */
export class Fetch {
  readonly from: number;
  readonly to: number;
  /** The signals of all who have joined. A queued fetch is skipped if they have all left. */
  readonly signals = new Set<AbortSignal>();
  /** Why the pages are stored. Undefined if they are not admitted. */
  reason: MissReason | undefined;
  /** Applies until `isPastPeers`. */
  hops: Hops = 0;
  /** A redirected read has started the fetch, so more readers will follow. */
  isHot = false;
  isPastPeers = false;
  /** Nobody waits for the bytes yet. */
  isBackground = false;
  chunks: Uint8Array[] = [];
  /** The block offset up to which bytes have arrived. */
  end: number;
  /** `fetched` means that the UFS has confirmed the version; `over`, that storing has ended too. */
  state: "running" | "fetched" | "over" = "running";
  /** Why the bytes did not arrive, and why they were not stored. */
  failure: WeirError | undefined;
  refusal: WeirError | undefined;
  readonly #waiting = new Set<() => void>();

  constructor(from: number, to: number) {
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

  add(chunk: Uint8Array): void {
    this.chunks.push(chunk);
    this.end += chunk.length;
    this.wake();
  }

  /** Gives up the bytes. Readers have only copies of them. */
  release(): void {
    const { chunks } = this;
    this.chunks = [];
    // A write that has timed out may still read them.
    if (this.refusal !== undefined) return;
    for (const chunk of chunks) recycle(chunk);
  }

  wake(): void {
    for (const wake of this.#waiting) wake();
  }

  /** Waits for a condition on this fetch. Rejects if the fetch fails first, or `signal` aborts. */
  async until(isMet: () => boolean, signal: AbortSignal): Promise<void> {
    if (!isMet() && this.failure === undefined && !signal.aborted) {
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
    }
    signal.throwIfAborted();
    if (this.failure !== undefined) throw this.failure;
  }

  /** Fills `target` with the bytes at `from`, so that a stalled reader keeps no chunks alive. */
  copy(target: Uint8Array, from: number): void {
    const to = from + target.length;
    let at = this.from;
    for (const chunk of this.chunks) {
      if (at >= to) break;
      const start = Math.max(from, at);
      if (at + chunk.length > from) target.set(chunk.subarray(start - at, to - at), start - from);
      at += chunk.length;
    }
  }
}

/** Yields bytes [from, to) of a block as they arrive. Ends early if the fetch releases them. */
export async function* follow(
  fetch: Fetch,
  { from, to }: { readonly from: number; readonly to: number },
  signal: AbortSignal,
  demand?: Demand<Sent>,
): AsyncIterable<Uint8Array> {
  fetch.join(signal);
  let buffer = Buffer.alloc(0);
  for (let at = from; at < to;) {
    // A UFS sends small chunks, and each piece costs a message.
    await fetch.until(
      () => fetch.end >= Math.min(to, at + pageBytes) || fetch.state === "over",
      signal,
    );
    const max = Math.min(pieceBytes, (await demand?.()) ?? pieceBytes);
    if (fetch.chunks.length === 0) return;
    const length = Math.min(to, fetch.end, at + max) - at;
    // With `demand`, the reader is done with a piece when it asks for the next one.
    if (demand === undefined || buffer.length < length) buffer = Buffer.allocUnsafeSlow(length);
    const piece = buffer.subarray(0, length);
    fetch.copy(piece, at);
    at += piece.length;
    yield piece;
  }
}

/** The waiting fetches of each file. Files take turns, so a scan does not delay a small read. */
type Waiting = Map<
  InodeId,
  { readonly bytes: number; readonly sharedBytes: number; readonly start: () => void }[]
>;

interface Mount {
  usedBytes: number;
  readonly demanded: Waiting;
  readonly background: Waiting;
}

interface Request {
  readonly mountId: MountId;
  readonly inode: InodeId;
  readonly length: number;
  readonly isBackground: boolean;
}

/** Background fetches go last, and leave half of the memory and requests free for readers. */
export class FetchQueue {
  readonly #mounts = new Map<MountId, Mount>();
  readonly #maxBytes: number;
  readonly #isLimited: (mount: MountId) => boolean;
  #usedBytes = 0;

  /**
   * One UFS gets only half of `maxBytes`, so that a slow one cannot stall the rest. A mount with rate
   * limits has its half to itself: its fetches mostly wait, and use no memory meanwhile.
   */
  constructor(maxBytes: number, isLimited: (mount: MountId) => boolean = () => false) {
    this.#isLimited = isLimited;
    this.#maxBytes = maxBytes;
  }

  /** Runs `work` when there is memory for `length` bytes. A UFS can always run one fetch. */
  async run(
    { mountId, inode, length, isBackground }: Request,
    work: () => Promise<void>,
  ): Promise<void> {
    const bytes = Math.max(minBytes, length);
    const sharedBytes = this.#isLimited(mountId) ? 0 : bytes;
    const mount: Mount = this.#mounts.get(mountId) ?? {
      usedBytes: 0,
      demanded: new Map(),
      background: new Map(),
    };
    this.#mounts.set(mountId, mount);
    await new Promise<void>((start) => {
      const files = isBackground ? mount.background : mount.demanded;
      const waiting = files.get(inode) ?? [];
      files.set(inode, waiting);
      waiting.push({ bytes, sharedBytes, start });
      this.#serve(mount);
    });
    try {
      await work();
    } finally {
      this.#usedBytes -= sharedBytes;
      mount.usedBytes -= bytes;
      const neediest = [...this.#mounts.values()].sort((a, b) => a.usedBytes - b.usedBytes);
      for (const each of neediest) this.#serve(each);
      if (mount.usedBytes === 0) this.#mounts.delete(mountId);
    }
  }

  /** Gives the queued background fetches of a file the priority of a read. */
  promote(mountId: MountId, inode: InodeId): void {
    const mount = this.#mounts.get(mountId);
    const waiting = mount?.background.get(inode);
    if (mount === undefined || waiting === undefined) return;
    mount.background.delete(inode);
    mount.demanded.set(inode, [...(mount.demanded.get(inode) ?? []), ...waiting]);
    this.#serve(mount);
  }

  #serve(mount: Mount): void {
    this.#start(mount, mount.demanded, this.#maxBytes);
    if (mount.demanded.size === 0) this.#start(mount, mount.background, this.#maxBytes / 2);
  }

  #start(mount: Mount, files: Waiting, maxBytes: number): void {
    for (const [inode, waiting] of files) {
      const { bytes, sharedBytes, start } = waiting[0]!;
      const fits =
        mount.usedBytes + bytes <= maxBytes / 2 && this.#usedBytes + sharedBytes <= maxBytes;
      if (!fits && mount.usedBytes > 0) return;
      this.#usedBytes += sharedBytes;
      mount.usedBytes += bytes;
      waiting.shift();
      files.delete(inode);
      if (waiting.length > 0) files.set(inode, waiting);
      start();
    }
  }
}

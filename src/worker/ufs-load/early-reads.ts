/**
 * Lets a lookup fetch the start of a file with its attributes, and keeps those bytes for the read
 * that follows. Unless the caller has named a range, that happens only while the mount's recent
 * lookups are followed by reads.
 *
 * Invariants
 * 1. The bytes only stand in for a UFS read of the same path and fingerprint, which has been
 *    authorized as usual. That read also decides whether they are cached.
 * 2. A download that fails or expires costs the reader a request, and never an error.
 * 3. The read gets no attributes, because they may have changed without the fingerprint.
 */
import { pageBytes, shortEarlyReadBytes, stripeBytes } from "../../blocks/pages.ts";
import { type Clock, systemClock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { MountId } from "../../lib/ids.ts";
import type { EarlyRead } from "../../rpc/protocol/tasks.ts";
import type {
  FileStart,
  ReadOptions,
  StartRequest,
  StatHint,
  UnderFileSystem,
} from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { Fetch } from "./fetch.ts";
import { readMemory } from "./memory.ts";

/** Each download counts as at least this much. */
const minBytes = 16 * 1024;
const keepMs = 20_000;
const sweepMs = 1000;
/**
 * Each file that a lookup finds costs one credit, and a read of its start earns `perRead`. Lookups
 * fetch from `needed` on, so they do if over half are followed by reads, but not after a single one.
 * The limit `max` grows by the lookups that concurrent readers make between a lookup and its read.
 */
const credits = { perRead: 2, needed: 3, max: 16, maxLag: 128 };
/** Credit ends this long after the last read. */
const creditMs = 5000;

export interface MountedPath {
  readonly ufs: UnderFileSystem;
  readonly mountId: MountId;
  readonly path: string;
}

interface Kept extends Pick<FileStart, "stat" | "length" | "cancel"> {
  readonly ufs: UnderFileSystem;
  readonly fetch: Fetch;
  /** The parts of a file may be read in any order. */
  unreadBytes: number;
  readonly untilMs: number;
}

interface EarlyReadsOptions {
  readonly blockSizeBytes: number;
  readonly onFetch: (mountId: MountId, bytes: number) => void;
  readonly clock?: Clock;
}

export class EarlyReads {
  /** Other workers own the later stripes, and would fetch them again. */
  readonly #firstStripeBytes: number;
  readonly #onFetch: EarlyReadsOptions["onFetch"];
  readonly #clock: Clock;
  /** Oldest first. */
  readonly #kept = new Map<string, Kept>();
  #keptBytes = 0;
  /** Beyond this, lookups fetch only attributes. */
  readonly #maxBytes = readMemory("earlyReads");
  #cancelSweep: (() => void) | undefined;
  /** The files that were looked up without a range, until their first read. */
  readonly #unread = lru<string, { size: number; number: number }>(4096);
  #lookups = 0;
  readonly #habits = lru<MountId, { credit: number; length: number; untilMs: number }>(1024);

  constructor({ blockSizeBytes, onFetch, clock = systemClock }: EarlyReadsOptions) {
    this.#firstStripeBytes = Math.min(stripeBytes, blockSizeBytes);
    this.#onFetch = onFetch;
    this.#clock = clock;
  }

  /** Like `stat` of the UFS. It does not wait for the bytes. */
  async stat(
    at: MountedPath,
    hint: StatHint | undefined,
    wanted: EarlyRead,
    onProperties?: StartRequest["onProperties"],
  ): Promise<UfsStat | undefined> {
    const habit = this.#habitOf(at);
    const guess = habit !== undefined && habit.credit >= credits.needed ? habit.length : 0;
    const length = Math.min(this.#firstStripeBytes, wanted.length ?? guess);
    const isFetched = length > 0 && this.#keptBytes < this.#maxBytes;
    let fetch: Fetch | undefined;
    const isShared = length > shortEarlyReadBytes;
    const take = (start: FileStart) =>
      this.#keep(at, start, (fetch = new Fetch(0, start.length, isShared)));
    const into = isShared ? (offset: number) => fetch!.memoryAt(offset) : undefined;
    const stat = await at.ufs.stat(
      at.path,
      hint,
      isFetched ? { length, take, into, onProperties } : undefined,
    );
    if (wanted.length === undefined && stat?.kind === "file") {
      this.#unread.set(keyOf(at), { size: stat.size, number: ++this.#lookups });
      const now = this.#habitOf(at);
      if (now !== undefined) now.credit = Math.max(0, now.credit - 1);
    }
    return stat;
  }

  /** Returns as much of the start of a range as a lookup has fetched. Call it before each UFS read. */
  async take(
    at: MountedPath,
    read: ReadOptions & { readonly signal: AbortSignal },
  ): Promise<Uint8Array | undefined> {
    if (read.offset >= this.#firstStripeBytes) return undefined;
    const [key, end] = [keyOf(at), read.offset + read.length];
    if (read.offset === 0) this.#learn(at, end);
    const kept = this.#kept.get(key);
    if (kept?.ufs !== at.ufs || kept.stat.fingerprint !== read.fingerprint) return undefined;
    if (read.offset >= kept.length) return undefined;
    const [{ fetch }, to] = [kept, Math.min(end, kept.length)];
    await fetch.until(() => fetch.end >= to || fetch.state === "over", read.signal);
    if (fetch.end < to || fetch.isReleased) return undefined;
    const into = fetch.isShared ? read.into?.(read.offset) : undefined;
    const bytes = await (into
      ? fetch.copyInto(into, read.offset, to)
      : fetch.slice(read.offset, to));
    kept.unreadBytes -= bytes.length;
    const isDone = kept.unreadBytes <= 0 && fetch.end >= kept.length;
    if (isDone && this.#kept.get(key) === kept) this.#remove(key);
    return bytes;
  }

  close(): void {
    this.#cancelSweep?.();
    for (const key of this.#kept.keys()) this.#remove(key)?.cancel();
  }

  #habitOf({ mountId }: MountedPath) {
    const habit = this.#habits.get(mountId);
    return habit && this.#clock.monotonicMs() < habit.untilMs ? habit : undefined;
  }

  #learn(at: MountedPath, end: number): void {
    const file = this.#unread.get(keyOf(at));
    this.#unread.delete(keyOf(at));
    // A longer read needs a request of its own anyway.
    if (file === undefined || end > shortEarlyReadBytes) return;
    const max = credits.max + Math.min(credits.maxLag, 2 * (this.#lookups - file.number));
    const credit = this.#habitOf(at)?.credit ?? 0;
    this.#habits.set(at.mountId, {
      credit: credit < max ? Math.min(max, credit + credits.perRead) : credit,
      // The next file may be larger, and will be read whole too.
      length: end >= file.size ? shortEarlyReadBytes : Math.ceil(end / pageBytes) * pageBytes,
      untilMs: this.#clock.monotonicMs() + creditMs,
    });
  }

  #keep(at: MountedPath, start: FileStart, fetch: Fetch): void {
    const { stat, length, cancel } = start;
    // The sizes of concurrent downloads were not known when they started.
    if (this.#keptBytes >= 2 * this.#maxBytes) {
      cancel();
      return;
    }
    fill(fetch, start).catch(() => undefined);
    const untilMs = this.#clock.monotonicMs() + keepMs;
    this.#remove(keyOf(at))?.cancel();
    this.#kept.set(keyOf(at), {
      ufs: at.ufs,
      stat,
      length,
      cancel,
      fetch,
      unreadBytes: length,
      untilMs,
    });
    this.#keptBytes += Math.max(minBytes, length);
    this.#onFetch(at.mountId, length);
    if (this.#cancelSweep === undefined) this.#sweep();
  }

  #sweep(): void {
    for (const [key, { untilMs }] of this.#kept) {
      if (untilMs > this.#clock.monotonicMs()) break;
      this.#remove(key)?.cancel();
    }
    this.#cancelSweep =
      this.#kept.size === 0 ? undefined : this.#clock.after(sweepMs, () => this.#sweep());
  }

  #remove(key: string): Kept | undefined {
    const kept = this.#kept.get(key);
    if (this.#kept.delete(key)) this.#keptBytes -= Math.max(minBytes, kept!.length);
    kept?.fetch.release();
    return kept;
  }
}

function keyOf({ mountId, path }: MountedPath): string {
  return `${mountId} ${path}`;
}

async function fill(fetch: Fetch, { chunks }: FileStart): Promise<void> {
  try {
    for await (const chunk of chunks) fetch.add(chunk);
  } finally {
    fetch.state = "over";
    fetch.wake();
  }
}

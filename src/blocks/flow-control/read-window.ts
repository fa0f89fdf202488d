/**
 * Decides how much credit the reads of one connection pool get. There is a window for each
 * connection and one for all together, because either the worker's link or the reader's may be the
 * slow one. Both follow bandwidth and delay.
 *
 * A part, which is a read of more than a page and at most `maxPartBytes`, waits here until it fits
 * in the windows. Its request then carries all its credit. Dividing the window among all parts
 * would move the same bytes in many small messages, each with a grant.
 *
 * Invariants
 * 1. Beyond its guaranteed minimum, a read gets credit only within the windows plus `headroomBytes`.
 * 2. Parts wait only for data that is arriving fast: not for a consumer, a UFS or a silent worker.
 *    Otherwise they start at once, and share the credit like longer reads.
 */
import { pageBytes } from "../pages.ts";
import { type CreditShare, smallestChunkBytes } from "./credit.ts";
import { PathEstimate } from "./path-estimate.ts";

const MiB = 1024 * 1024;
const maxPartBytes = 4 * MiB;
export const minWindowBytes = 2 * maxPartBytes;
/** Parts and unanswered misses leave this free for other reads. */
const headroomBytes = 2 * MiB;
/** With 32 MiB pending for one reader, nats-server 2.9 would slow the worker down for all. */
const maxHeldBytes = 24 * MiB;
/** A part overtakes longer ones, until this multiple of the difference in length has arrived. */
const overtakeFactor = 32;

/** The reads of one connection, or of all. */
class Usage {
  /** Credit beyond the guaranteed minimums. */
  heldBytes = 0;
  /** The bytes that started parts have yet to receive. */
  dueBytes = 0;
  /** The due bytes that have arrived so far. */
  deliveredBytes = 0;
  reads = 0;
}

class Link extends Usage {
  readonly path = new PathEstimate();
  /** The bytes that have arrived since the worker last waited for a UFS. */
  cachedBytes = 0;
}

export interface PlannedRead {
  readonly length: number;
  /** Whether the worker may have to fetch the data first. */
  readonly mayMiss: boolean;
  readonly isUrgent?: boolean | undefined;
}

interface Read extends PlannedRead {
  readonly link: Link;
  dueBytes: number;
  isAnswered: boolean;
}

/** The credit of one read. `give` reports consumed bytes. */
export interface ReadCredit extends Omit<CreditShare, "take"> {
  /** Set if the read has to wait before its first `take`. Never rejects. */
  readonly turn: Promise<void> | undefined;
  /** Takes the credit that `choose` returns, which is at most what it is offered. */
  take(remaining: number, choose: (offered: number) => number): number;
  arrived(bytes: number, options: { readonly isMiss: boolean }): void;
  /**
   * Counts the `bytes` that a cancelled read may still have in flight against its connection, until
   * `drained` settles. Other connections are not affected, because this one may be dead.
   */
  abandon(bytes: number, drained: Promise<void>): void;
}

export class ReadWindow {
  readonly #stallMs: number;
  readonly #links = new WeakMap<object, Link>();
  /** The links that have reads, or an estimate above 0. */
  readonly #active = new Set<Link>();
  readonly #all = new Usage();
  /** The parts that count in `dueBytes`. */
  readonly #started = new Set<Read>();
  /** Sorted by rank. */
  readonly #waiting: { read: Read; rank: number; start: () => void }[] = [];
  #arrivedBytes = 0;
  #unconsumedBytes = 0;
  #timer: NodeJS.Timeout | undefined;

  /** @param stallMs Parts stop waiting if less than `headroomBytes` of parts arrive in this time. */
  constructor(stallMs = 500) {
    this.#stallMs = stallMs;
  }

  /** Adds a read over `connection`. Closing the result also closes `share`. */
  open(connection: object, share: CreditShare, planned: PlannedRead): ReadCredit {
    const link = this.#links.get(connection) ?? new Link();
    this.#links.set(connection, link);
    this.#active.add(link);
    const read: Read = { ...planned, link, dueBytes: 0, isAnswered: false };
    const usages = [link, this.#all];
    for (const each of usages) each.reads++;
    let heldBytes = 0;
    let unconsumedBytes = 0;
    let startMs: number | undefined;
    const count = (credit: number, unconsumed: number): void => {
      const change = Math.max(0, credit - smallestChunkBytes) - heldBytes;
      heldBytes += change;
      for (const each of usages) each.heldBytes += change;
      unconsumedBytes += unconsumed;
      this.#unconsumedBytes += unconsumed;
    };
    return {
      turn: this.#turnOf(read),
      get held() {
        return share.held;
      },
      take: (remaining, choose) => {
        startMs ??= performance.now();
        const offered = this.#offer(read, share, remaining);
        const taken = choose(offered);
        share.give(offered - taken);
        count(share.held, 0);
        return taken;
      },
      arrived: (bytes, { isMiss }) => {
        link.path.noteRoundTrip(performance.now() - startMs!);
        link.cachedBytes = isMiss ? 0 : link.cachedBytes + bytes;
        this.#arrivedBytes += bytes;
        read.isAnswered = true;
        for (const each of usages) each.deliveredBytes += Math.min(bytes, read.dueBytes);
        count(share.held, bytes);
        this.#setDue(read, isMiss ? 0 : Math.max(0, read.dueBytes - bytes));
        this.#startWaiting();
      },
      abandon: (bytes, drained) => {
        link.heldBytes += bytes;
        const release = () => (link.heldBytes -= bytes);
        drained.then(release, release);
      },
      give: (bytes) => {
        share.give(bytes);
        count(share.held, -bytes);
        link.path.noteConsumed(bytes, performance.now());
      },
      close: () => {
        share.close();
        count(0, -unconsumedBytes);
        for (const each of usages) each.reads--;
        this.#setDue(read, 0);
        this.#startWaiting();
      },
    };
  }

  /** Takes all of a short read's credit if there is space, and otherwise a fair share. */
  #offer(read: Read, share: CreditShare, remaining: number): number {
    const { link, length, isAnswered } = read;
    const headroom = length > pageBytes && isCold(read) && !isAnswered ? 0 : headroomBytes;
    const windows = this.#windowsOf(link);
    const free = Math.min(windows.link - link.heldBytes, windows.all - this.#all.heldBytes);
    const space = Math.max(0, free + headroom) + Math.max(0, smallestChunkBytes - share.held);
    if (length <= maxPartBytes && remaining <= space) return share.take(remaining, "unfair");
    const fair = Math.floor(Math.min(windows.link / link.reads, windows.all / this.#all.reads));
    return share.take(Math.min(remaining, space, smallestChunkBytes + fair - share.held));
  }

  #windowsOf(link: Link): { link: number; all: number } {
    const nowMs = performance.now();
    let total = 0;
    for (const each of this.#active) {
      const bytes = each.path.bytesAt(nowMs);
      if (bytes === 0 && each.reads === 0) this.#active.delete(each);
      total += bytes;
    }
    const max = maxHeldBytes - headroomBytes - this.#all.reads * smallestChunkBytes;
    const bounded = (bytes: number) => Math.min(max, Math.max(minWindowBytes, bytes));
    return { link: bounded(link.path.bytesAt(nowMs)), all: bounded(total) };
  }

  #turnOf(read: Read): Promise<void> | undefined {
    if (read.length <= pageBytes || read.length > maxPartBytes || isCold(read)) return undefined;
    if (read.isUrgent === true) return undefined;
    const rank = this.#arrivedBytes + overtakeFactor * read.length;
    const turn = new Promise<void>((start) => {
      const at = this.#waiting.findLastIndex((each) => each.rank <= rank) + 1;
      this.#waiting.splice(at, 0, { read, rank, start });
      this.#startWaiting();
    });
    return this.#waiting.some((each) => each.read === read) ? turn : undefined;
  }

  #startWaiting(): void {
    const full = new Set<Link>();
    for (let at = 0; at < this.#waiting.length; at++) {
      const { read, start } = this.#waiting[at]!;
      const { link, length } = read;
      if (!isCold(read) && this.#unconsumedBytes <= maxPartBytes) {
        if (full.has(link)) continue;
        const windows = this.#windowsOf(link);
        if (this.#all.dueBytes + length > windows.all) break;
        if (link.dueBytes + length > windows.link) {
          full.add(link);
          continue;
        }
        this.#setDue(read, length);
      }
      this.#waiting.splice(at--, 1);
      start();
    }
    if (this.#waiting.length > 0) this.#watchForStall();
  }

  /** Only the parts that are waited for show progress. Other reads may flow while they hang. */
  #watchForStall(): void {
    if (this.#timer !== undefined) return;
    const allBefore = this.#all.deliveredBytes;
    const before = new Map([...this.#started].map(({ link }) => [link, link.deliveredBytes]));
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      const areAllSlow = this.#all.deliveredBytes - allBefore < headroomBytes;
      const isStalled = ({ link }: Read) => areAllSlow || link.deliveredBytes === before.get(link);
      for (const read of this.#started) if (isStalled(read)) this.#setDue(read, 0);
      for (const waiter of this.#waiting.splice(0)) {
        if (isStalled(waiter.read)) waiter.start();
        else this.#waiting.push(waiter);
      }
      this.#startWaiting();
    }, this.#stallMs).unref();
  }

  #setDue(read: Read, bytes: number): void {
    for (const each of [read.link, this.#all]) each.dueBytes += bytes - read.dueBytes;
    read.dueBytes = bytes;
    if (bytes > 0) this.#started.add(read);
    else this.#started.delete(read);
  }
}

/** A likely miss is requested at once, because a UFS is fast only with many concurrent requests. */
function isCold({ mayMiss, link }: Read): boolean {
  return mayMiss && link.cachedBytes < maxPartBytes;
}

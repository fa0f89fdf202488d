/**
 * Subscribes to a master's stream of metadata changes (the change feed), and tells a listener what
 * changed and how up to date the feed is. After a failure it switches to the next master, and the
 * changes made in between count as missed.
 *
 * Invariants
 * 1. The feed is confirmed as up to date at time t only if its master has served a linearizable
 *    read sent at t. A paused or partitioned master cannot do that.
 * 2. The confirmation also waits until the feed has delivered all changes that the read reflects,
 *    because the read's response can overtake queued changes.
 * 3. A feed unconfirmed for `feedSilenceMs` counts as lost, even if it is still connected.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { type InodeId, type Position, rootInodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";

export interface ChangeListener {
  /** Called with the changes that were committed at log index `index`. */
  onChange(change: {
    index: number;
    inodes: readonly InodeId[];
    /** [directory, inode] pairs for links that were added or removed. */
    links?: readonly (readonly [InodeId, InodeId])[] | undefined;
    /** Inodes whose write lease another session waits for. */
    recalled?: readonly InodeId[] | undefined;
    /**
     * Blocking lock requests that are no longer waiting, each identified by its position in the
     * Raft log.
     */
    endedWaits?: readonly Position[] | undefined;
    leaseRecalls?: readonly LeaseRecall[] | undefined;
  }): void;
  /** Some changes up to `index` were missed. */
  onGap(index: number): void;
  /** Called when the feed connects (`live` is true) or is lost. */
  onLive(live: boolean, index: number): void;
  /**
   * Called when the feed is known to be up to date as of monotonic time `atMs`: it has delivered
   * every change that was acknowledged between its start (`onLive`) and that time.
   */
  onConfirmed(atMs: number): void;
}

/** The subscription counts as lost if it has not been confirmed to be up to date for this long. */
export const feedSilenceMs = 1000;
/**
 * How often to check that the feed is up to date. Several checks fit in `feedSilenceMs`, so a late
 * response does not end the subscription.
 */
export const confirmIntervalMs = 300;
const retryPauseMs = 200;
/** Timeout of the first request, which may have to connect. */
const firstAnswerMs = 3000;

export class ChangeFeed {
  readonly #masters: readonly Pick<RpcClient, "address" | "call" | "stream">[];
  readonly #listener: ChangeListener;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #stop = new AbortController();
  readonly #done: Promise<void>;

  constructor(options: {
    masters: readonly Pick<RpcClient, "address" | "call" | "stream">[];
    listener: ChangeListener;
    clock: Clock;
    logger: Logger;
  }) {
    this.#masters = options.masters;
    this.#listener = options.listener;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#done = this.#follow();
  }

  async close(): Promise<void> {
    this.#stop.abort();
    await this.#done;
  }

  async #follow(): Promise<void> {
    const { signal } = this.#stop;
    for (let turn = 0; !signal.aborted; turn++) {
      const master = this.#masters[turn % this.#masters.length]!;
      const over = new AbortController();
      const end = () => over.abort();
      signal.addEventListener("abort", end, { once: true });
      let progress: FeedProgress | undefined;
      try {
        const requestedAtMs = this.#clock.monotonicMs();
        const { appliedIndex } = await fetchIndexes(master, firstAnswerMs, over.signal);
        const items = master.stream(masterApi.subscribe, { after: appliedIndex }, over);
        // Report the feed as live: the stream either delivers every change after `appliedIndex` or
        // fails.
        this.#listener.onLive(true, appliedIndex);
        progress = new FeedProgress({
          index: appliedIndex,
          confirmedMs: requestedAtMs,
          clock: this.#clock,
          onConfirmed: (atMs) => this.#listener.onConfirmed(atMs),
          onSilence: end,
        });
        void this.#confirmLoop(master, progress, over.signal);
        for await (const item of items) {
          if (item.kind === "gap") this.#listener.onGap(item.index);
          else this.#listener.onChange(item);
          progress.reaches(item.index);
        }
      } catch (error) {
        if (signal.aborted) return;
        this.#logger.debug({ master: master.address, error: String(error) }, "change feed lost");
      } finally {
        over.abort();
        signal.removeEventListener("abort", end);
        progress?.end();
      }
      if (progress !== undefined) this.#listener.onLive(false, progress.index);
      await sleepOn(this.#clock, retryPauseMs, signal);
    }
  }

  /**
   * Periodically asks the master for the log index of its latest change. Once the feed has
   * delivered that index, it is known to be up to date as of the time of the request.
   */
  async #confirmLoop(
    master: Pick<RpcClient, "call">,
    progress: FeedProgress,
    signal: AbortSignal,
  ): Promise<void> {
    while (!signal.aborted) {
      const requestedAtMs = this.#clock.monotonicMs();
      try {
        const { feedIndex } = await fetchIndexes(master, feedSilenceMs, signal);
        progress.confirm(feedIndex, requestedAtMs);
      } catch {
        // No leader, or the master is unreachable. Retry until the feed times out.
      }
      await sleepOn(this.#clock, confirmIntervalMs, signal);
    }
  }
}

/** Tracks the progress and confirmations of one subscription. */
class FeedProgress {
  /** All changes up to this log index were delivered. */
  index: number;
  /** Up-to-date checks that are waiting for the feed to deliver log index `index`, oldest first. */
  readonly #ahead: { readonly index: number; readonly requestedAtMs: number }[] = [];
  readonly #clock: Clock;
  readonly #onConfirmed: (atMs: number) => void;
  readonly #onSilence: () => void;
  #cancel: () => void = () => undefined;
  #isOver = false;

  constructor(options: {
    index: number;
    confirmedMs: number;
    clock: Clock;
    onConfirmed: (atMs: number) => void;
    /** Called when the feed has not been confirmed for `feedSilenceMs`. */
    onSilence: () => void;
  }) {
    this.index = options.index;
    this.#clock = options.clock;
    this.#onConfirmed = options.onConfirmed;
    this.#onSilence = options.onSilence;
    this.#confirmed(options.confirmedMs);
  }

  reaches(index: number): void {
    this.index = Math.max(this.index, index);
    while (this.#ahead.length > 0 && this.#ahead[0]!.index <= this.index) {
      this.#confirmed(this.#ahead.shift()!.requestedAtMs);
    }
  }

  /**
   * Records that the feed is up to date as of `requestedAtMs` once it has delivered log index
   * `index`.
   */
  confirm(index: number, requestedAtMs: number): void {
    this.#ahead.push({ index, requestedAtMs });
    this.reaches(this.index);
  }

  end(): void {
    this.#isOver = true;
    this.#cancel();
  }

  #confirmed(atMs: number): void {
    if (this.#isOver) return;
    this.#onConfirmed(atMs);
    this.#cancel();
    const leftMs = Math.max(0, atMs + feedSilenceMs - this.#clock.monotonicMs());
    this.#cancel = this.#clock.after(leftMs, this.#onSilence);
  }
}

/**
 * Fetches, with a linearizable read, a master's last applied log index and the index of the last
 * change that it published on its feed.
 */
async function fetchIndexes(
  master: Pick<RpcClient, "call">,
  deadlineMs: number,
  signal: AbortSignal,
): Promise<{ appliedIndex: number; feedIndex: number }> {
  const request = { inode: rootInodeId, consistency: "linearizable" } as const;
  return master.call(masterApi.getStatus, request, { deadlineMs, signal });
}

/**
 * Subscribes to a master's stream of metadata changes (the change feed), and tells a listener what
 * changed and how up to date the feed is. After a failure it continues at the next master, which
 * replays the changes made in between. It returns to its first master once that has recovered.
 *
 * Invariants
 * 1. The feed is confirmed as up to date at time t only if its master has served a linearizable
 *    read sent at t. A paused or partitioned master cannot do that.
 * 2. The confirmation also waits until the feed has delivered all changes that the read reflects,
 *    because the read's response can overtake queued changes.
 * 3. A feed whose confirmation takes `feedSilenceMs` counts as lost, even if it is still connected.
 * 4. A confirmation reports the token's current user before it lets any cache be trusted for longer.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, type Position, rootInodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  feedSilenceMs,
  idOfTopic,
  kindOfTopic,
  type Topic,
} from "../../rpc/protocol/master/feed.ts";
import type { User } from "../../rpc/protocol/users.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";
import type { Watches } from "./watches.ts";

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
   * every change of its active topics that was acknowledged before that time, up to log index `index`.
   */
  onConfirmed(atMs: number, index: number): void;
}

/** How often to check that the feed is up to date. Caches trust it for `feedSilenceMs`. */
const confirmIntervalMs = 300;
/** The interval after `idleAfterMs` without use of a cache. It still keeps directory leases valid. */
const idleIntervalMs = 2000;
/** By then, every cache entry that relies on frequent confirmations has expired. */
export const idleAfterMs = 10_000;
/** The shortest interval, at which urgent topics are sent. */
const urgentIntervalMs = 25;
/** Timeout of the first confirmation, which may have to connect. */
const firstAnswerMs = 3000;
const returnIntervalMs = 10_000;

type Master = Pick<RpcClient, "address" | "call" | "stream">;

interface FeedOptions {
  /** The masters, in the order of preference. It is read again after each failure, and may change. */
  readonly masters: readonly Master[];
  readonly watches: Watches;
  readonly listener: ChangeListener;
  /** Called with the token's user, as of log index `index`, before each confirmation takes effect. */
  readonly onUser?: (user: User, index: number) => void;
  readonly clock: Clock;
  readonly logger: Logger;
}

let lastSubscription = 0;

export class ChangeFeed {
  readonly #options: FeedOptions;
  readonly #done: Promise<void>;
  readonly #stop = new AbortController();
  #current: Subscription | undefined;

  constructor(options: FeedOptions) {
    this.#options = options;
    options.watches.onWanted = (isUrgent) => this.#current?.hurry(isUrgent);
    this.#done = this.#follow();
  }

  async close(): Promise<void> {
    this.#stop.abort();
    this.#current?.over.abort();
    await this.#done;
  }

  async #follow(): Promise<void> {
    const { watches, listener, clock, logger } = this.#options;
    const { signal } = this.#stop;
    const retry = new Retry(policies.reconnect, { clock, signal });
    for (let position = 0; !signal.aborted;) {
      const { masters } = this.#options;
      position %= masters.length;
      const master = masters[position]!;
      const subscription = (this.#current = new Subscription(master, this.#options));
      const returning = position > 0 && this.#untilFirstRecovers(subscription.over);
      await subscription.run().catch((error: unknown) => {
        logger.debug({ master: master.address, error: String(error) }, "change feed lost");
      });
      if (signal.aborted) return;
      watches.restart(subscription.confirmedIndex ?? 0);
      if (subscription.confirmedIndex !== undefined)
        listener.onLive(false, subscription.confirmedIndex);
      const returns = await returning;
      position = returns ? 0 : position + 1;
      if (!returns) await retry.pause();
    }
  }

  /** Ends a subscription, and returns true, once the first master serves linearizable reads. */
  async #untilFirstRecovers(over: AbortController): Promise<boolean> {
    const { masters, clock } = this.#options;
    const { signal } = over;
    const request = { inode: rootInodeId, consistency: "linearizable" } as const;
    const limits = { deadlineMs: feedSilenceMs, signal };
    for (;;) {
      await sleepOn(clock, returnIntervalMs, signal);
      if (signal.aborted) return false;
      const response = await masters[0]!.call(masterApi.getStatus, request, limits).catch(() => {});
      if (response === undefined) continue;
      over.abort();
      return true;
    }
  }
}

/** One subscription at one master. */
class Subscription {
  readonly over = new AbortController();
  /** All changes of the active topics up to this log index were delivered. */
  confirmedIndex: number | undefined;
  readonly #id = ++lastSubscription;
  readonly #master: Master;
  readonly #options: FeedOptions;
  #streamIndex = 0;
  #onItem: () => void = () => undefined;
  #isUrgent = false;
  #isIdle = false;
  /** Ends the current pause between confirmations. */
  #wake: () => void = () => undefined;

  constructor(master: Master, options: FeedOptions) {
    this.#master = master;
    this.#options = options;
    this.over.signal.addEventListener("abort", () => {
      this.#onItem();
      this.#wake();
    });
  }

  /** Runs until the subscription is lost or `over` is aborted. */
  async run(): Promise<void> {
    const parts = [this.#receive(), this.#confirmLoop()];
    await Promise.race(parts).finally(() => this.over.abort());
  }

  /** Brings the next confirmation forward for an urgent topic, or at the end of an idle period. */
  hurry(isUrgent: boolean): void {
    this.#isUrgent ||= isUrgent;
    if (isUrgent || this.#isIdle) this.#wake();
  }

  async #receive(): Promise<void> {
    const { listener, watches } = this.#options;
    for await (const item of this.#master.stream(
      masterApi.subscribe,
      { id: this.#id },
      this.over,
    )) {
      if (this.over.signal.aborted) return;
      if (item.kind === "gap") listener.onGap(item.index);
      else {
        watches.refuse(item.dropped ?? []);
        listener.onChange(item);
      }
      this.#streamIndex = item.index;
      this.#onItem();
    }
  }

  async #confirmLoop(): Promise<void> {
    const { clock, watches } = this.#options;
    const { signal } = this.over;
    const retry = new Retry(policies.reconnect, { clock, signal });
    while (!signal.aborted) {
      const limitMs = this.confirmedIndex === undefined ? firstAnswerMs : feedSilenceMs;
      const cancel = clock.after(limitMs, () => this.over.abort());
      try {
        while (!(await this.#confirm(limitMs))) await retry.pause();
      } finally {
        cancel();
      }
      await sleepOn(clock, urgentIntervalMs, signal);
      if (this.#isUrgent || signal.aborted) continue;
      this.#isIdle = !watches.hasUnsent && clock.monotonicMs() - watches.usedMs >= idleAfterMs;
      const pauseMs = (this.#isIdle ? idleIntervalMs : confirmIntervalMs) - urgentIntervalMs;
      await new Promise<void>((resolve) => {
        const cancelPause = clock.after(pauseMs, resolve);
        this.#wake = () => {
          cancelPause();
          resolve();
        };
      });
      this.#isIdle = false;
    }
  }

  /** Sends the topic changes and confirms the feed. Returns false if that should be tried again. */
  async #confirm(deadlineMs: number): Promise<boolean> {
    const { clock, watches, listener } = this.#options;
    const { signal } = this.over;
    signal.throwIfAborted();
    this.#isUrgent = false;
    const requestedAtMs = clock.monotonicMs();
    const changes = watches.changes();
    const response = await this.#master
      .call(masterApi.confirmFeed, { id: this.#id, ...changes }, { deadlineMs, signal })
      .catch((error: unknown) => {
        // Wait out an election, rather than send all topics to another master.
        if (this.confirmedIndex === undefined) throw error;
      });
    if (response === undefined) return false;
    const { appliedIndex: index, feedIndex, missed, refused, user } = response;
    if (user !== undefined) this.#options.onUser?.(user, index);
    while (this.#streamIndex < feedIndex && !signal.aborted) {
      await new Promise<void>((resolve) => {
        this.#onItem = resolve;
      });
    }
    signal.throwIfAborted();
    if (!watches.confirmed(changes, response))
      throw new WeirError("PermissionDenied", "Cannot watch the session: the master refused");
    if (this.confirmedIndex === undefined) listener.onLive(true, index);
    this.confirmedIndex = index;
    if (missed === undefined) listener.onGap(index);
    for (const change of missed ?? []) listener.onChange(change);
    this.#assumeChanged(refused.concat(watches.sweep(index)), index);
    listener.onConfirmed(requestedAtMs, index);
    return true;
  }

  /** Reports the inodes that are not watched as changed, so that open files check for themselves. */
  #assumeChanged(topics: readonly Topic[], index: number): void {
    const inodes = topics
      .filter((topic) => kindOfTopic(topic) === "inode")
      .map((topic) => idOfTopic(topic) as InodeId);
    if (inodes.length > 0) this.#options.listener.onChange({ index, inodes });
  }
}

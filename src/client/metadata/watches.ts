/**
 * The topics whose changes this client needs from the change feed. A cache entry adds its topic
 * after the read, with the read's log index, and the master replays the changes in between.
 *
 * Invariants
 * 1. While a watch is `active`, the feed has delivered or will deliver every change of its topic
 *    after `since`, or a gap.
 * 2. The session's topic is part of every confirmation that is requested after `setSession`.
 */
import type { Clock } from "../../lib/clock.ts";
import { indexOfPosition, type SessionId } from "../../lib/ids.ts";
import {
  type Confirmation,
  kindOfTopic,
  maxTopicsPerCall,
  sessionTopic,
  type Topic,
  type TopicChanges,
} from "../../rpc/protocol/master/feed.ts";

/** Topics of each kind that cache entries may add. Further entries expire after a second. */
export const maxCacheTopics = 16_384;
/** A topic is watched for this long after its last use. It exceeds a cache entry's lifetime. */
const keptMs = 12_000;
const sweepIntervalMs = 4000;

export interface Watch {
  readonly since: number;
  readonly state: "wanted" | "sent" | "active" | "refused" | "ended";
}

interface OwnWatch extends Watch {
  since: number;
  state: Watch["state"];
  /** The index after which the master must replay changes. It exceeds `since` after a failover. */
  replayAfter: number;
  /** Until when the topic is watched even if `isNeeded` denies it. */
  keptUntilMs: number;
  /** Whether the master may have the topic, and so must be told of its end. */
  isAtMaster: boolean;
}

const overLimit: Watch = { since: Infinity, state: "refused" };

export class Watches {
  /** Returns whether an unused topic is still needed, as for an open file. */
  isNeeded: (topic: Topic) => boolean = () => false;
  /** Called when a topic is wanted. `isUrgent` is true if it should be sent soon. */
  onWanted: (isUrgent: boolean) => void = () => undefined;
  /** When the client last used a cache. */
  usedMs: number;
  readonly #clock: Clock;
  readonly #watches = new Map<Topic, OwnWatch>();
  /** The topics that the master has yet to add, and to remove. */
  readonly #unsent = new Set<Topic>();
  readonly #removed = new Set<Topic>();
  readonly #counts = { inode: 0, directory: 0, session: 0, leaseRecalls: 0 };
  #session: Topic | undefined;
  #sweptMs: number;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.usedMs = this.#sweptMs = clock.monotonicMs();
  }

  get hasUnsent(): boolean {
    return this.#unsent.size > 0;
  }

  /** Watches a topic for a cache entry that reflects log index `index`, if there is space. */
  forCache(topic: Topic, index: number): Watch {
    const kind = kindOfTopic(topic);
    if (!this.#watches.has(topic) && this.#counts[kind] >= maxCacheTopics) return overLimit;
    return this.add(topic, index, kind === "directory");
  }

  /**
   * Watches a topic only while `isNeeded` holds. Most files are closed before the next confirmation,
   * and then cost the masters nothing.
   */
  forOpen(topic: Topic, index: number): void {
    this.#add(topic, index, false);
  }

  /** Watches a topic for its changes after log index `index`. */
  add(topic: Topic, index: number, isUrgent = false): Watch {
    const watch = this.#add(topic, index, isUrgent);
    watch.keptUntilMs = this.usedMs + keptMs;
    return watch;
  }

  #add(topic: Topic, index: number, isUrgent: boolean): OwnWatch {
    this.usedMs = this.#clock.monotonicMs();
    const known = this.#watches.get(topic);
    const watch = known ?? {
      since: index,
      replayAfter: index,
      state: "wanted",
      keptUntilMs: Number.NEGATIVE_INFINITY,
      isAtMaster: this.#removed.delete(topic),
    };
    if (known === undefined) {
      this.#watches.set(topic, watch);
      this.#counts[kindOfTopic(topic)]++;
      this.#unsent.add(topic);
    } else if (watch.state === "wanted" && index < watch.since) {
      watch.since = watch.replayAfter = index;
    }
    this.onWanted(isUrgent && known === undefined);
    return watch;
  }

  /** Watches a session from its start. Call this before the session is used. */
  setSession(session: SessionId | undefined): void {
    if (this.#session !== undefined) this.#end(this.#session);
    this.#session = session && sessionTopic(session);
    if (session !== undefined) this.add(sessionTopic(session), indexOfPosition(session), true);
  }

  /** Returns the topic changes to send. Until they are confirmed, it returns them again. */
  changes(): TopicChanges {
    const session = this.#session;
    const topics = new Set(session !== undefined && this.#unsent.has(session) ? [session] : []);
    const nowMs = this.#clock.monotonicMs();
    for (const topic of this.#unsent) {
      if (topics.size === maxTopicsPerCall) break;
      const isKept = topic === session || nowMs < this.#watches.get(topic)!.keptUntilMs;
      if (isKept || this.isNeeded(topic)) topics.add(topic);
      else this.#end(topic);
    }
    const added = [...topics].map((topic) => {
      const watch = this.#watches.get(topic)!;
      watch.state = "sent";
      watch.isAtMaster = true;
      return [topic, watch.replayAfter] as const;
    });
    return { added, removed: [...this.#removed].slice(0, maxTopicsPerCall) };
  }

  /** Records the response to `sent`. Returns false if the master has refused the session. */
  confirmed(sent: TopicChanges, { refused }: Pick<Confirmation, "refused">): boolean {
    for (const topic of sent.removed) this.#removed.delete(topic);
    for (const [topic] of sent.added) {
      const watch = this.#watches.get(topic);
      if (watch?.state !== "sent") continue;
      watch.state = "active";
      this.#unsent.delete(topic);
    }
    this.refuse(refused);
    return this.#session === undefined || !refused.includes(this.#session);
  }

  refuse(topics: readonly Topic[]): void {
    for (const topic of topics) {
      const watch = this.#watches.get(topic);
      if (watch === undefined) continue;
      watch.state = "refused";
      this.#unsent.delete(topic);
    }
  }

  /**
   * Starts over for a new subscription. The old one has delivered all changes up to `index`. The
   * cache is dropped when the new one starts, so its topics are not sent again.
   */
  restart(index: number): void {
    this.#removed.clear();
    for (const [topic, watch] of this.#watches) {
      watch.keptUntilMs = Number.NEGATIVE_INFINITY;
      watch.isAtMaster = false;
      if (watch.state === "refused" && topic !== this.#session) continue;
      if (watch.state === "active") watch.replayAfter = Math.max(watch.replayAfter, index);
      watch.state = "wanted";
      this.#unsent.add(topic);
    }
  }

  /**
   * Now and then, ends unused watches, and retries from log index `index` the refused ones that are
   * still needed. Returns the latter, whose changes may have been missed.
   */
  sweep(index: number): Topic[] {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#sweptMs < sweepIntervalMs) return [];
    this.#sweptMs = nowMs;
    const retried: Topic[] = [];
    for (const [topic, watch] of this.#watches) {
      const isRefused = watch.state === "refused";
      if (topic === this.#session || (!isRefused && nowMs < watch.keptUntilMs)) continue;
      if (!this.isNeeded(topic)) this.#end(topic);
      else if (isRefused) {
        Object.assign(watch, { state: "wanted", since: index, replayAfter: index });
        this.#unsent.add(topic);
        retried.push(topic);
      }
    }
    return retried;
  }

  #end(topic: Topic): void {
    const watch = this.#watches.get(topic)!;
    watch.state = "ended";
    this.#watches.delete(topic);
    this.#counts[kindOfTopic(topic)]--;
    this.#unsent.delete(topic);
    if (watch.isAtMaster) this.#removed.add(topic);
  }
}

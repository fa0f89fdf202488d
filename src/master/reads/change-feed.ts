/**
 * Sends each subscriber the changes of the topics that it watches, so that it can invalidate its
 * caches.
 *
 * Invariants
 * 1. A subscriber gets every change of a topic after the index that it gave for it, from `confirm`
 *    or from its stream. Otherwise it is told of a gap, or that the topic is refused or dropped.
 * 2. A slow subscriber uses no extra memory, because all subscribers read from the same ring.
 * 3. A change costs nothing for the subscribers that do not watch it.
 * 4. The feed carries inode ids but no file names, and only of topics that `mayWatch` allows.
 * 5. Waking subscribers takes at most a few milliseconds per event loop iteration. Subscribers that
 *    are woken later receive larger batches.
 */
import { addCount } from "../../lib/collections/counts.ts";
import { addToGroup } from "../../lib/collections/groups.ts";
import { RateLimitedCalls } from "../../lib/event-loop.ts";
import { shareLeft } from "../../lib/fair-share.ts";
import type {
  Change,
  Confirmation,
  FeedItem,
  Topic,
  TopicChanges,
} from "../../rpc/protocol/master/feed.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Changes } from "../state/context/context.ts";
import { ChangeRing, ringEntryOf, Selection } from "./change-ring.ts";
import type { FeedBudget } from "./feed-budget.ts";

/** Maximum change records per batch. A larger log entry is sent on its own. */
const maxItemRecords = 4096;
/** Maximum earlier changes in a confirmation. Beyond that, the client drops its caches instead. */
const maxMissedRecords = 16_384;
/** Limits on watched topics. Each takes about 40 bytes, or 150 if nobody else watches it. */
const defaultLimits = { perSubscription: 65_536, total: 2 ** 22 };
/** A subscription always gets this many topics, because it cannot work without its session's. */
const reservedTopics = 1;
/** Scanning this many change records takes about as long as reading a row. */
const recordsPerRow = 16;

export interface Subscriber {
  /** The uid of an ordinary user. */
  readonly user: number | undefined;
  /** Returns whether the topic may be added now. */
  mayWatch(topic: Topic): boolean;
  /** Returns whether a watched topic has become hidden, or can no longer be checked. */
  isHidden(topic: Topic): boolean;
  /** Limits the scanning for the stream, which has a gap when that is exceeded. */
  readonly budget?: Pick<FeedBudget, "spend"> | undefined;
}

export class Subscription {
  readonly subscriber: Subscriber;
  readonly topics = new Set<Topic>();
  /** Changes after this log index remain to be sent, if there are any. */
  sentUpTo: number | undefined;
  /** The log index of the last change that the stream has sent or will send. */
  lastDue = 0;
  wake: (() => void) | undefined;
  isOver = false;

  constructor(subscriber: Subscriber) {
    this.subscriber = subscriber;
  }
}

export class ChangeFeed {
  readonly #reader: PointReader;
  readonly #limits: typeof defaultLimits;
  readonly #subscriptions = new Set<Subscription>();
  readonly #watchers = new Map<Topic, Subscription[]>();
  readonly #topicsByUser = new Map<number | undefined, number>();
  readonly #woken = new RateLimitedCalls();
  #ring: ChangeRing;
  #topicCount = 0;

  /** Starts the feed after `appliedIndex`. */
  constructor(reader: PointReader, appliedIndex: number, limits = defaultLimits) {
    this.#reader = reader;
    this.#limits = limits;
    this.#ring = new ChangeRing(appliedIndex);
  }

  get subscriptionCount(): number {
    return this.#subscriptions.size;
  }

  /** The number of topics of all subscriptions together. */
  get topicCount(): number {
    return this.#topicCount;
  }

  /** Publishes the changes of the entry that has just been applied. */
  publish(index: number, changes: Changes): void {
    if (changes.size === 0) return;
    const entry = ringEntryOf(this.#reader, index, changes);
    this.#ring.push(entry);
    if (this.#topicCount === 0) return;
    const watched = new Set<Subscription[]>();
    new Selection().add(entry, (topic) => {
      const watchers = this.#watchers.get(topic);
      if (watchers !== undefined) watched.add(watchers);
      return false;
    });
    for (const watchers of watched) this.#notify(watchers, index);
  }

  /** Discards the history after a snapshot at `index` replaced the state. */
  reset(index: number): void {
    this.#ring = new ChangeRing(index);
    this.#notify(this.#subscriptions, index);
  }

  /** Starts a subscription without topics. It ends when `signal` is aborted. */
  subscribe(subscriber: Subscriber, signal: AbortSignal): Subscription {
    const subscription = new Subscription(subscriber);
    this.#subscriptions.add(subscription);
    const end = () => {
      subscription.isOver = true;
      for (const topic of subscription.topics) this.#remove(subscription, topic);
      this.#subscriptions.delete(subscription);
      subscription.wake?.();
    };
    if (signal.aborted) end();
    else signal.addEventListener("abort", end, { once: true });
    return subscription;
  }

  async *itemsOf(subscription: Subscription): AsyncGenerator<FeedItem, void, undefined> {
    while (!subscription.isOver) {
      const { sentUpTo, lastDue } = subscription;
      if (sentUpTo === undefined) {
        await new Promise<void>((resolve) => {
          subscription.wake = resolve;
        });
        continue;
      }
      const change = this.#nextBatch(subscription, sentUpTo);
      if (change === undefined) subscription.sentUpTo = undefined;
      yield change === undefined ? { kind: "gap", index: lastDue } : { kind: "change", ...change };
    }
  }

  /**
   * Changes a subscription's topics at log index `appliedIndex`. `scanned` is the number of records
   * that were examined.
   */
  confirm(
    subscription: Subscription,
    { added, removed }: TopicChanges,
    appliedIndex: number,
  ): Confirmation & { readonly scanned: number } {
    for (const topic of removed) this.#remove(subscription, topic);
    const since = new Map<Topic, number>();
    const refused: Topic[] = [];
    for (const [topic, index] of added) {
      if (subscription.subscriber.mayWatch(topic) && this.#add(subscription, topic)) {
        since.set(topic, index);
      } else {
        this.#remove(subscription, topic);
        refused.push(topic);
      }
    }
    const feedIndex = subscription.lastDue;
    return { appliedIndex, feedIndex, refused, ...this.#replay(since, appliedIndex) };
  }

  /** Returns each topic's changes after its index. They keep their own indexes, unlike a batch. */
  #replay(
    since: ReadonlyMap<Topic, number>,
    appliedIndex: number,
  ): { missed: Change[] | undefined; scanned: number } {
    const indexes = [...since.values()];
    const from = Math.min(appliedIndex, ...indexes);
    // An index from the future is from before the cluster was restored.
    if (from < this.#ring.knownAfter || indexes.some((index) => index > appliedIndex))
      return { missed: undefined, scanned: 0 };
    const missed: Change[] = [];
    let [scanned, selected] = [0, 0];
    for (const entry of this.#ring.after(from)) {
      const isMissed = (topic: Topic) => (since.get(topic) ?? Infinity) < entry.index;
      const selection = new Selection().add(entry, isMissed);
      scanned += entry.changes.size;
      selected += selection.size;
      if (selected > maxMissedRecords) return { missed: undefined, scanned };
      if (selection.size > 0) missed.push(selection.toChange(entry.index));
    }
    return { missed, scanned };
  }

  /** Returns undefined if the ring no longer has the changes, or the budget covers none of them. */
  #nextBatch(subscription: Subscription, after: number): Change | undefined {
    if (after < this.#ring.knownAfter) return undefined;
    const { topics, subscriber, lastDue } = subscription;
    const shown = new Set<Topic>();
    const dropped: Topic[] = [];
    const isWatched = (topic: Topic) => {
      if (!topics.has(topic)) return false;
      if (shown.has(topic) || !subscriber.isHidden(topic)) return Boolean(shown.add(topic));
      this.#remove(subscription, topic);
      dropped.push(topic);
      return false;
    };
    const selection = new Selection();
    let index = after;
    for (const entry of this.#ring.after(after)) {
      const isFull = index > after && selection.size + entry.changes.size > maxItemRecords;
      if (isFull || entry.index > lastDue) break;
      if (subscriber.budget?.spend(1 + entry.changes.size / recordsPerRow) === false) {
        if (index === after) return undefined;
        break;
      }
      selection.add(entry, isWatched);
      index = entry.index;
    }
    subscription.sentUpTo = index < lastDue ? index : undefined;
    return { ...selection.toChange(index), ...(dropped.length > 0 && { dropped }) };
  }

  #notify(subscriptions: Iterable<Subscription>, index: number): void {
    const waiting: (() => void)[] = [];
    for (const subscription of subscriptions) {
      subscription.sentUpTo ??= index - 1;
      subscription.lastDue = index;
      if (subscription.wake !== undefined) waiting.push(subscription.wake);
      subscription.wake = undefined;
    }
    if (waiting.length > 0) this.#woken.add(waiting);
  }

  #add(subscription: Subscription, topic: Topic): boolean {
    const { topics, subscriber } = subscription;
    if (topics.has(topic)) return true;
    if (subscription.isOver || (topics.size >= reservedTopics && !this.#hasSpace(subscription)))
      return false;
    topics.add(topic);
    addToGroup(this.#watchers, topic, subscription);
    this.#count(subscriber, 1);
    return true;
  }

  #hasSpace({ topics, subscriber: { user } }: Subscription): boolean {
    const { perSubscription, total: limit } = this.#limits;
    const own = user === undefined ? 0 : (this.#topicsByUser.get(user) ?? 0);
    return topics.size < perSubscription && shareLeft({ limit, used: this.#topicCount, own }) > 0;
  }

  #remove(subscription: Subscription, topic: Topic): void {
    if (!subscription.topics.delete(topic)) return;
    const watchers = this.#watchers.get(topic)!;
    watchers[watchers.indexOf(subscription)] = watchers.at(-1)!;
    watchers.pop();
    if (watchers.length === 0) this.#watchers.delete(topic);
    this.#count(subscription.subscriber, -1);
  }

  #count({ user }: Subscriber, change: number): void {
    this.#topicCount += change;
    addCount(this.#topicsByUser, user, change);
  }
}

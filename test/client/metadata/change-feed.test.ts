/** Tests the change feed against the masters' feed, with in-memory links and a manual clock. */
import assert from "node:assert/strict";
import { ChangeFeed, type ChangeListener } from "../../../src/client/metadata/change-feed.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { Watches } from "../../../src/client/metadata/watches.ts";
import { seededRandom } from "../../../src/lib/clock.ts";
import type { InodeId, SessionId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import {
  ChangeFeed as MasterFeed,
  type Subscription,
} from "../../../src/master/reads/change-feed.ts";
import { ReaderChoice } from "../../../src/rpc/leader-discovery/reader-choice.ts";
import {
  directoryTopic,
  inodeTopic,
  type TopicChanges,
} from "../../../src/rpc/protocol/master/feed.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import type { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const inode = 7 as InodeId;
const directory = 3 as InodeId;
const status = (version: number) => ({ inode, kind: "file", nlink: 1, version }) as FileStatus;
type Feeding = Pick<RpcClient, "address" | "call" | "stream">;
type Limits = { signal: AbortSignal };

let index = 10;

/** A master whose connections can stop responding without closing. */
class Master implements Feeding {
  readonly address = "master";
  readonly feed = new MasterFeed({ get: () => undefined, read: () => undefined }, index);
  /** The connection delivers nothing. */
  isCut = false;
  /** Backpressure: changes queue on the master because the client has not consumed earlier ones. */
  isFull = false;
  /** The master responds, but no quorum confirms its reads. */
  isAlone = false;
  refusesTopics = false;
  subscribed = 0;
  asked = 0;
  readonly #subscriptions = new Map<number, Subscription>();

  call = (async (_: unknown, request: { id?: number } & TopicChanges, { signal }: Limits) => {
    this.asked++;
    if (this.isCut) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    if (this.isAlone || signal.aborted) throw new Error("no response");
    if (request.id === undefined) return {};
    return this.feed.confirm(this.#subscriptions.get(request.id)!, request, index);
  }) as unknown as Feeding["call"];

  stream = async function* (this: Master, _: unknown, { id }: { id: number }, { signal }: Limits) {
    this.subscribed++;
    const subscriber = { user: 0, mayWatch: () => !this.refusesTopics, isHidden: () => false };
    const subscription = this.feed.subscribe(subscriber, signal);
    this.#subscriptions.set(id, subscription);
    for await (const item of this.feed.itemsOf(subscription)) {
      while ((this.isCut || this.isFull) && !signal.aborted) await turn();
      yield item;
    }
  } as unknown as Feeding["stream"];
}

describe("the change feed of a client", () => {
  let clock: ManualClock;
  let masters: Master[];
  let first: Master;
  let cache: MetadataCache;
  let watches: Watches;
  let feeds: ChangeFeed[];

  beforeEach(async () => {
    clock = new ManualClock();
    masters = [(first = new Master()), new Master(), new Master()];
    watches = new Watches(clock);
    cache = new MetadataCache(clock, 100, watches);
    feeds = [new ChangeFeed({ masters, watches, listener: cache, clock, logger })];
    await turn();
  });
  afterEach(() => Promise.all(feeds.map((feed) => feed.close())));

  async function pass(ms: number, stepMs = 25): Promise<void> {
    for (let passed = 0; passed < ms; passed += stepMs) {
      clock.advance(stepMs);
      await turn();
    }
  }

  function change(changes: object = { inodes: [inode] }): Promise<unknown> {
    index++;
    for (const { feed } of masters)
      feed.publish(index, { size: 1, inodes: [], links: [], ...changes });
    return turn().then(turn);
  }

  const now = () => ({ index, requestedAtMs: clock.monotonicMs() });
  const put = () => cache.putStatus(status(1), now());
  const isCached = () => cache.status(inode) !== undefined;

  it("keeps the cache valid as long as the feed is confirmed", async () => {
    put();
    for (let seconds = 0; seconds < 8; seconds++) {
      await pass(1000);
      await change({ inodes: [inode + 1] });
      assert(isCached(), `after ${seconds} s`);
    }
    await change();
    assert(!isCached());
    assert.equal(first.subscribed, 1);
  });

  it("misses no change between a read and the start of its watch", async () => {
    const read = now();
    await change();
    cache.putStatus(status(1), read);
    await pass(300);
    assert(!isCached());
  });

  it("does not trust a watch for a response that is older", async () => {
    const read = now();
    await change({ links: [[directory, inode]] });
    cache.putName(directory, "other", (inode + 1) as InodeId, now());
    await pass(300);
    cache.putName(directory, "f", inode, read);
    await pass(700);
    assert.deepEqual([cache.name(directory, "f"), cache.name(directory, "other")], [undefined, 8]);
  });

  it("watches a directory's files with one topic, until they leave it", async () => {
    cache.putName(directory, "f", inode, now());
    put();
    await pass(2000);
    assert.deepEqual([isCached(), first.feed.topicCount], [true, 1]);
    // A status from after the move overtakes the notification.
    cache.putStatus(status(2), { ...now(), index: index + 1 });
    await change({ links: [[directory, inode]] });
    assert(!isCached());
    await pass(20_000, 100);
    assert.equal(first.feed.topicCount, 0);
  });

  it("keeps an entry for only a second if its topic is refused", async () => {
    first.refusesTopics = true;
    cache.putName(directory, "f", inode, now());
    await pass(975);
    assert.equal(cache.name(directory, "f"), inode);
    await pass(25);
    assert.equal(cache.name(directory, "f"), undefined);
  });

  it("does not trust a retried directory for a file that may have left it", async () => {
    watches.isNeeded = () => true;
    first.refusesTopics = true;
    cache.putName(directory, "f", inode, now());
    await pass(3800);
    await change({ links: [[directory, inode]] });
    put();
    first.refusesTopics = false;
    await pass(1500);
    assert.deepEqual([first.feed.topicCount, isCached()], [1, false]);
  });

  it("watches an opened file only while it is open or cached", async () => {
    const ids = [11, 12, 13, 14] as InodeId[];
    const [brief, open, cached, cachedLater] = ids.map((id) => ({ ...status(1), inode: id }));
    const opened = new Set([inodeTopic(open!.inode)]);
    watches.isNeeded = (topic) => opened.has(topic);
    cache.putStatus(cached!, now());
    for (const each of [brief!, open!, cached!, cachedLater!]) cache.watchOpened(each, index);
    cache.putStatus(cachedLater!, now());
    await pass(325);
    assert.equal(first.feed.topicCount, 3);
    opened.clear();
    await pass(5000);
    assert.equal(first.feed.topicCount, 2);
    assert(cache.status(cached!.inode) && cache.status(cachedLater!.inode));
  });

  it("takes no topics of the dropped cache to the next master", async () => {
    watches.isNeeded = (topic) => topic === directoryTopic(directory);
    watches.add(directoryTopic(directory), index);
    watches.setSession((index * 1024) as SessionId);
    put();
    await pass(500);
    first.isCut = true;
    await pass(2000);
    assert.deepEqual([masters[1]!.feed.topicCount, isCached()], [2, false]);
    put();
    await pass(2000);
    assert(isCached());
  });

  for (const fault of ["isCut", "isFull", "isAlone"] as const) {
    for (const afterMs of [0, 150, 275]) {
      it(`bounds staleness to one second if its master ${fault} after ${afterMs} ms`, async () => {
        put();
        await pass(1500 + afterMs);
        assert(isCached());
        for (const master of masters) master[fault] = true;
        if (fault !== "isAlone") await change();
        await pass(1000);
        assert(!isCached());
      });
    }
  }

  it("bounds staleness even if the client was so slow that no timer has fired", async () => {
    put();
    await pass(1500);
    clock.advance(1000);
    assert(!isCached());
  });

  it("stays with its master after a failed request", async () => {
    put();
    await pass(1000);
    first.isAlone = true;
    await pass(400);
    first.isAlone = false;
    await pass(1400);
    assert.deepEqual([isCached(), masters[1]!.subscribed], [true, 0]);
  });

  /** Starts a feed whose listener records recalls and gaps. */
  function listen(order = masters, own = new Watches(clock)) {
    const heard: string[] = [];
    const listener: ChangeListener = {
      onLive: () => undefined,
      onConfirmed: () => undefined,
      onGap: () => heard.push("gap"),
      onChange: ({ leaseRecalls = [] }) => heard.push(...leaseRecalls.map(() => "recall")),
    };
    feeds.push(new ChangeFeed({ masters: order, watches: own, listener, clock, logger }));
    return heard;
  }

  for (const expected of ["recall", "gap"]) {
    it(`gets a ${expected} from the next master for a recall that was lost`, async () => {
      const [own, session] = [new Watches(clock), (index * 1024) as SessionId];
      own.setSession(session);
      const heard = listen(masters, own);
      await pass(500);
      first.isCut = true;
      await change({ leaseRecalls: [{ session }] });
      if (expected === "gap") masters[1]!.feed.reset(index);
      await pass(1600);
      assert.deepEqual(heard, [expected]);
    });
  }

  it("confirms three times a second, and every two seconds while idle", async () => {
    await pass(2990, 10);
    assert.equal(first.asked, 10);
    await pass(10_000);
    first.asked = 0;
    await pass(10_000);
    assert.equal(first.asked, 5);
    put();
    await pass(1500);
    assert(isCached());
  });

  it("spreads 300 clients over the masters, also after one has failed and returned", async () => {
    await feeds.pop()!.close();
    const [random, seeded] = [Math.random, seededRandom(1)];
    Math.random = () => seeded.below(2 ** 20);
    const orders = Array.from({ length: 300 }, () => new ReaderChoice(3, clock).order);
    Math.random = random;
    for (const order of orders) listen(order.map((place) => masters[place]!));
    const counts = () => masters.map(({ feed }) => feed.subscriptionCount);
    await pass(500, 250);
    const before = counts();
    assert(Math.max(...before) <= 0.45 * 300, before.join());
    first.isAlone = true;
    await pass(3000, 250);
    assert(counts()[0] === 0 && Math.max(...counts()) <= 0.6 * 300, counts().join());
    first.isAlone = false;
    await pass(11_000, 250);
    assert.deepEqual(counts(), before);
  });
});

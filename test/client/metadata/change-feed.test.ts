/** Tests the change feed with in-memory connections and a manual clock. */
import assert from "node:assert/strict";
import { ChangeFeed } from "../../../src/client/metadata/change-feed.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { RpcClient } from "../../../src/rpc/tcp/client.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const inode = 7 as InodeId;
const status = (version: number) => ({ inode, size: version, version }) as FileStatus;
type Feeding = Pick<RpcClient, "address" | "call" | "stream">;

/** A fake master whose connection can stop responding without closing. */
class Master implements Feeding {
  readonly address: string;
  /** The connection delivers nothing. */
  isCut = false;
  /** Backpressure: changes queue on the master because the client has not consumed earlier ones. */
  isFull = false;
  /** The master responds, but no quorum confirms its reads. */
  isAlone = false;
  /** The start index of each subscription. */
  readonly subscribed: number[] = [];
  asked = 0;
  appliedIndex = 10;
  feedIndex = 10;
  #items: object[] = [];
  #wake: () => void = () => undefined;

  constructor(address: string) {
    this.address = address;
  }

  /** Commits a change. */
  change(): void {
    this.feedIndex = ++this.appliedIndex;
    this.#items.push({ kind: "change", index: this.appliedIndex, inodes: [inode] });
    if (!this.isCut) this.#wake();
  }

  mend(): void {
    this.isCut = false;
    this.isFull = false;
    this.#wake();
  }

  call = ((_method: unknown, _request: unknown, { signal }: { signal: AbortSignal }) => {
    this.asked++;
    if (this.isAlone) return Promise.reject(new Error("no majority"));
    const { appliedIndex, feedIndex } = this;
    if (!this.isCut) return Promise.resolve({ appliedIndex, feedIndex });
    return new Promise((_resolve, reject) => {
      signal.addEventListener("abort", () => reject(new Error("cancelled")));
    });
  }) as unknown as Feeding["call"];

  stream = async function* (
    this: Master,
    _method: unknown,
    { after }: { after: number },
    { signal }: { signal: AbortSignal },
  ) {
    this.subscribed.push(after);
    signal.addEventListener("abort", () => this.#wake());
    while (!signal.aborted) {
      while (!this.isCut && !this.isFull && this.#items.length > 0) yield this.#items.shift();
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    throw new Error("cancelled");
  } as unknown as Feeding["stream"];
}

describe("the change feed of a client", () => {
  let clock: ManualClock;
  let masters: Master[];
  let cache: MetadataCache;
  let feed: ChangeFeed;

  beforeEach(async () => {
    clock = new ManualClock();
    masters = [new Master("a"), new Master("b")];
    cache = new MetadataCache(clock);
    feed = new ChangeFeed({ masters, listener: cache, clock, logger: silentLogger });
    await turn();
  });
  afterEach(async () => {
    for (const master of masters) master.mend();
    await feed.close();
  });

  /** Advances the clock in steps much shorter than any timer. */
  async function pass(ms: number): Promise<void> {
    for (let passed = 0; passed < ms; passed += 50) {
      clock.advance(50);
      await turn();
    }
  }

  const at = (index: number) => ({ index, requestedAtMs: clock.monotonicMs() });
  const put = () => cache.putStatus(status(1), at(masters[0]!.appliedIndex));

  it("keeps the cache valid as long as the feed is confirmed", async () => {
    put();
    for (let seconds = 0; seconds < 8; seconds++) {
      await pass(1000);
      assert.equal(cache.status(inode)?.version, 1, `after ${seconds} s`);
    }
    masters[0]!.change();
    await turn();
    assert.equal(cache.status(inode), undefined);
    assert.deepEqual(masters[0]!.subscribed, [10]);
  });

  it("bounds staleness to one second whenever a master stops", async () => {
    for (const afterMs of [0, 50, 150, 250, 300, 350, 1000]) {
      await pass(3000);
      const [master] = masters.filter(({ isCut }) => !isCut);
      put();
      await pass(1500 + afterMs);
      assert.equal(cache.status(inode)?.version, 1);
      for (const each of masters) each.isCut = true;
      master!.change();
      const cutMs = clock.monotonicMs();
      while (cache.status(inode) !== undefined) await pass(50);
      assert(clock.monotonicMs() - cutMs <= 1000, `${clock.monotonicMs() - cutMs} ms`);
      // This holds even if the client was so slow that no feed timer has fired.
      for (const each of masters) each.mend();
      await pass(3000);
    }
    put();
    await pass(1500);
    assert.equal(cache.status(inode)?.version, 1);
    clock.advance(1000);
    assert.equal(cache.status(inode), undefined);
  });

  it("bounds staleness to one second when the master is partitioned from its peers", async () => {
    put();
    await pass(2000);
    masters[0]!.isAlone = true;
    await pass(1000);
    assert.equal(cache.status(inode), undefined);
  });

  it("switches masters after a second of silence, resuming at the new one's applied index", async () => {
    await pass(500);
    masters[0]!.change();
    await turn();
    masters[0]!.isCut = true;
    masters[1]!.appliedIndex = 12;
    await pass(1300);
    assert.deepEqual(masters[1]!.subscribed, [12]);
    cache.putStatus(status(2), at(12));
    await pass(2000);
    assert.equal(cache.status(inode)?.version, 2);
    masters[1]!.change();
    await turn();
    assert.equal(cache.status(inode), undefined);
  });

  it("recovers from a failed request", async () => {
    put();
    await pass(1000);
    masters[0]!.isAlone = true;
    await pass(400);
    masters[0]!.isAlone = false;
    await pass(400);
    assert.equal(cache.status(inode)?.version, 1);
    await pass(1000);
    assert.deepEqual(masters[0]!.subscribed, [10], "the feed was not left");
    assert.deepEqual(masters[1]!.subscribed, []);
  });

  it("does not accept a confirmation that overtook a change", async () => {
    put();
    await pass(2000);
    const [master] = masters;
    master!.isFull = true;
    master!.change();
    const changedMs = clock.monotonicMs();
    while (cache.status(inode) !== undefined) await pass(50);
    assert(clock.monotonicMs() - changedMs <= 1000, `${clock.monotonicMs() - changedMs} ms`);
  });

  it("is confirmed as of a response once it has delivered all changes in that response", async () => {
    await pass(1000);
    const [master] = masters;
    master!.isFull = true;
    master!.change();
    await pass(600);
    cache.putStatus(status(2), at(11));
    master!.mend();
    await turn();
    await pass(2500);
    assert.equal(cache.status(inode)?.version, 2);
    assert.deepEqual(master!.subscribed, [10], "the feed was not left");
  });

  it("does not wait for log entries that produce no feed event", async () => {
    const [master] = masters;
    put();
    master!.appliedIndex++;
    await pass(3000);
    assert.equal(cache.status(inode)?.version, 1);
    assert.deepEqual(master!.subscribed, [10]);
  });

  it("requests confirmation about three times per second", async () => {
    await pass(3000);
    assert(masters[0]!.asked >= 8 && masters[0]!.asked <= 12, String(masters[0]!.asked));
  });
});

import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import { setImmediate as turn } from "node:timers/promises";
import { type InodeId, rootInodeId, type SessionId } from "../../../src/lib/ids.ts";
import { ChangeFeed } from "../../../src/master/reads/change-feed.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import {
  directoryTopic,
  type FeedItem,
  inodeTopic,
  sessionTopic,
  type Topic,
} from "../../../src/rpc/protocol/master/feed.ts";
import { createCommand, Machine } from "../state/machine-fixture.ts";

describe("ChangeFeed", () => {
  let machine: Machine;
  let feed: ChangeFeed;
  let over: AbortController;
  let [mine, other] = [rootInodeId, rootInodeId];
  let index: number;

  beforeEach(() => {
    machine = Machine.make();
    [mine, other] = [machine.mkdir("/mine").inode, machine.mkdir("/other").inode];
    feed = new ChangeFeed(machine.state, machine.index, { perSubscription: 50, total: 200 });
    over = new AbortController();
    setMaxListeners(0, over.signal);
    index = machine.index;
  });
  afterEach(() => over.abort());

  function run(command: Command, session?: SessionId) {
    const result = machine.run(command, session);
    feed.publish((index = machine.index), machine.applied.at(-1)!.changes);
    return result.ok ? result.status?.inode : undefined;
  }
  /** Publishes a change of `mine` that counts as `size` records. */
  const touch = (size = 1) => feed.publish(++index, { size, inodes: [mine], links: [] });
  const truncate = (inode: InodeId) => run({ kind: "truncate", inode, size: index });

  function subscribe(topics: readonly Topic[], { after = index, user = 0 } = {}) {
    const subscriber = { user, mayWatch: () => true, isHidden: () => false };
    const subscription = feed.subscribe(subscriber, over.signal);
    const added = topics.map((topic) => [topic, after] as const);
    const confirmation = feed.confirm(subscription, { added, removed: [] }, index);
    const items = feed.itemsOf(subscription);
    const next = async () => (await items.next()).value as FeedItem;
    return { ...confirmation, subscription, next };
  }

  it("sends no record of unrelated trees, and does not even wake the subscriber", async () => {
    const { subscription, next } = subscribe([rootInodeId, mine].map(directoryTopic));
    for (let i = 0; i < 20; i++) truncate(run(createCommand(other, `f${i}`))!);
    assert.equal(subscription.lastDue, 0);
    const file = run(createCommand(mine, "f"))!;
    const item = await next();
    assert(item.kind === "change");
    assert.deepEqual([new Set(item.inodes), item.links], [new Set([mine, file]), [[mine, file]]]);
  });

  it("reports a file through its directory until it leaves, and then through its inode", async () => {
    const file = run(createCommand(mine, "f"))!;
    const [byDirectory, byInode] = [directoryTopic(mine), inodeTopic(file)].map((topic) =>
      subscribe([topic]),
    );
    truncate(file);
    assert.deepEqual(await byDirectory!.next(), {
      kind: "change",
      index,
      inodes: [file],
      links: [],
    });
    const names = { sourceName: "f", targetName: "f", noReplace: false };
    run({ kind: "rename", sourceParent: mine, targetParent: other, ...names });
    truncate(file);
    assert.deepEqual(
      [byDirectory!.subscription.lastDue, byInode!.subscription.lastDue],
      [index - 1, index],
    );
  });

  it("sends recalls only to their sessions", () => {
    const [holder, writer, bystander] = [1, 2, 3].map(() => machine.openSession());
    const file = run(createCommand(other, "f", { lease: true }), writer)!;
    run({ kind: "acquireDirectories", inodes: [mine], mode: "shared" }, holder);
    const feeds = [holder!, writer!, bystander!].map((each) => subscribe([sessionTopic(each)]));
    run(createCommand(mine, "f"), bystander);
    run({ kind: "lease", inode: file }, bystander);
    assert.deepEqual(
      feeds.map(({ subscription }) => subscription.lastDue),
      [index - 1, index, 0],
    );
  });

  it("replays the changes between a read and the watch, each with its own index", () => {
    touch();
    const after = index;
    touch();
    touch();
    const { missed } = subscribe([inodeTopic(mine)], { after });
    assert.deepEqual(
      missed?.map((change) => change.index),
      [after + 1, after + 2],
    );
  });

  it("batches changes up to a size limit", async () => {
    const { next } = subscribe([inodeTopic(mine)]);
    for (const size of [1, 1, 1, 8192]) touch(size);
    assert.deepEqual([(await next()).index, (await next()).index], [index - 1, index]);
  });

  it("notifies many subscribers over several event loop iterations", async () => {
    const seen: number[] = [];
    for (let i = 0; i < 500; i++) {
      void subscribe([inodeTopic(mine)])
        .next()
        .then((item) => seen.push(item.index));
    }
    touch();
    touch();
    const counts: number[] = [];
    while (seen.length < 500) counts.push(await turn().then(() => seen.length));
    assert.deepEqual([counts, new Set(seen)], [[400, 500], new Set([index])]);
  });

  for (const [name, count, size] of [
    ["many", 10_000, 1],
    ["large", 5, 100_000],
  ] as const) {
    it(`reports a gap after ${name} entries only to those that have missed some`, async () => {
      const after = index;
      const [lagging, idle] = [mine, other].map((id) => subscribe([inodeTopic(id)]));
      for (let i = 0; i < count; i++) touch(size);
      assert.deepEqual(await lagging!.next(), { kind: "gap", index });
      assert.equal(subscribe([inodeTopic(mine)], { after }).missed, undefined);
      feed.publish(++index, { size: 2, inodes: [mine, other], links: [] });
      assert.deepEqual(
        [(await lagging!.next()).kind, (await idle!.next()).kind],
        ["change", "change"],
      );
    });
  }

  it("has no history from before a start or reset, or from the future", async () => {
    for (const after of [index - 1, index + 1])
      assert.equal(subscribe([inodeTopic(mine)], { after }).missed, undefined);
    const { next } = subscribe([]);
    feed.reset(50);
    assert.deepEqual(await next(), { kind: "gap", index: 50 });
  });

  it("limits the topics of a subscription and of a user, and frees them at the end", () => {
    const topics = Array.from({ length: 60 }, (_, i) => inodeTopic(i as InodeId));
    const granted = (user: number) => 60 - subscribe(topics, { user }).refused.length;
    assert.deepEqual([1, 1, 1, 2, 3].map(granted), [50, 50, 1, 49, 25]);
    over.abort();
    assert.deepEqual([feed.topicCount, feed.subscriptionCount], [0, 0]);
  });
});

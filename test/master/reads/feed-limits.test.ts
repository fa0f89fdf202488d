import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import type { MasterParts } from "../../../src/master/handlers/context.ts";
import { serveFeed } from "../../../src/master/handlers/feed.ts";
import type { PointReader } from "../../../src/master/metastore/types.ts";
import { ChangeFeed } from "../../../src/master/reads/change-feed.ts";
import { rowsPerWindow, windowMs } from "../../../src/master/reads/feed-budget.ts";
import {
  type Confirmation,
  directoryTopic,
  type FeedItem,
  maxTopicsPerCall,
  type Topic,
} from "../../../src/rpc/protocol/master/feed.ts";
import type { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { createCommand, Machine, requestOf } from "../state/machine-fixture.ts";

describe("the change feed of an ordinary user", () => {
  const machine = Machine.make();
  let deepest = rootInodeId;
  let feed: ChangeFeed;
  let clock: ManualClock;
  let over: AbortController;
  let [reads, index, lastId] = [0, 0, 0];
  const handlers = new Map<string, (request: object, call: object) => unknown>();

  before(function () {
    this.timeout(60_000);
    machine.isChecked = false;
    for (let i = 0; i < 250; i++) {
      const mkdir = createCommand(deepest, "d", { fileKind: "directory", mode: 0o777 });
      const [result] = machine.apply(requestOf([mkdir])).results[0]!;
      assert(result?.ok === true);
      deepest = result.status!.inode;
    }
  });

  beforeEach(() => {
    const { state } = machine;
    const read: PointReader["read"] = (schema, key) => (reads++, state.read(schema, key));
    const metastore = { get: state.get.bind(state), read, appliedIndex: machine.index };
    feed = new ChangeFeed(state, (index = machine.index));
    [clock, over, reads] = [new ManualClock(), new AbortController(), 0];
    setMaxListeners(0, over.signal);
    const raft = { readIndex: async () => 0 };
    const parts = { feed, metastore, clock, raft, machine: metastore, leadership: {} };
    const handle = ({ name }: { name: string }, handler: never) => handlers.set(name, handler);
    serveFeed(
      { handle, handleStream: handle } as unknown as RpcServer,
      parts as unknown as MasterParts,
    );
  });
  afterEach(() => over.abort());

  function subscribe(uid: number) {
    const id = ++lastId;
    const principal = { kind: "token", role: "user", uid, gid: uid, groups: [] };
    const call = { principal, signal: over.signal, connection: { id: 0 }, charge: () => undefined };
    const items = handlers.get("subscribe")!({ id }, call) as AsyncGenerator<FeedItem, undefined>;
    const first = items.next().then(({ value }) => value);
    const watch = async (topics: readonly Topic[]) => {
      const added = topics.map((topic) => [topic, machine.index]);
      return (await handlers.get("confirmFeed")!({ id, added, removed: [] }, call)) as Confirmation;
    };
    return { first, watch };
  }
  const touch = (inode: InodeId, size = 1) =>
    feed.publish(++index, { size, inodes: [inode], links: [] });

  it("reads a bounded number of rows for new topics, however deep they are", async function () {
    this.timeout(60_000);
    const topic = directoryTopic(deepest);
    const { watch } = subscribe(5);
    await watch(Array.from({ length: maxTopicsPerCall }, () => topic));
    assert(reads <= rowsPerWindow, `${reads} reads`);
    assert.deepEqual((await watch([topic])).refused, [topic]);
    assert.deepEqual((await subscribe(6).watch([topic])).refused, []);
    clock.advance(windowMs);
    assert.deepEqual((await watch([topic])).refused, []);
  });

  async function watchers(count: number, inode: InodeId) {
    const all = Array.from({ length: count }, () => subscribe(5));
    for (const { watch } of all) {
      await watch([directoryTopic(inode)]);
      clock.advance(windowMs);
    }
    reads = 0;
    return async () => (await Promise.all(all.map(({ first }) => first))).map((item) => item!.kind);
  }

  it("reads a bounded number of rows for one change, however many streams report it", async () => {
    const kinds = await watchers(500, deepest);
    touch(deepest);
    await kinds();
    assert(reads <= rowsPerWindow, `${reads} reads`);
  });

  it("has gaps once its streams have scanned too many records", async () => {
    const kinds = await watchers(500, rootInodeId);
    touch(rootInodeId, 16_000);
    const scans = (await kinds()).filter((kind) => kind === "change").length;
    assert(scans > 0 && scans <= rowsPerWindow / 1000, `${scans} scans`);
  });

  it("has a limited number of subscriptions", async () => {
    for (let i = 0; i < 4096; i++) subscribe(5);
    subscribe(6);
    const refused = assert.rejects(subscribe(5).first, { code: "Busy" });
    assert.equal(feed.subscriptionCount, 4097);
    await refused;
  });
});

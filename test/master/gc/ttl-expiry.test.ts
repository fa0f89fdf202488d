import assert from "node:assert/strict";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { CachedReplica } from "../../../src/master/replication/cache-plan.ts";
import { dropReplicas } from "../../../src/master/replication/cached-replicas.ts";
import { TtlExpiry } from "../../../src/master/gc/ttl-expiry.ts";
import { clockOf } from "../../../src/master/state/core/queries.ts";
import { clockToleranceMs } from "../../../src/master/state/policies/ttl.ts";
import { noPolicy, type PathPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";

describe("TTL scans", () => {
  let fixture: LeaderFixture;
  let dropped: CachedReplica[];
  let jumpedSeconds = 0;
  let lookups = 0;
  let activity = 0;
  const fixtures: LeaderFixture[] = [];

  function begin(next = new LeaderFixture()): void {
    fixture = next;
    fixtures.push(next);
    dropped = [];
    const { machine, caches, propose, leaderTerm, clock, dispatcher } = fixture;
    machine.onApplied = () => activity++;
    new TtlExpiry({
      ...caches,
      lookup: {
        find: (object) => {
          lookups++;
          return caches.lookup.find(object);
        },
      },
      activity: () => String(activity),
      reader: machine.state,
      propose,
      drop: (replicas, signal) => {
        dropped.push(...replicas);
        return dropReplicas(dispatcher, replicas, signal);
      },
      now: () => {
        const { clusterTimeMs } = clockOf(machine.state);
        return { clusterTimeMs, wallTime: { sec: machine.wallSeconds + jumpedSeconds, nsec: 0 } };
      },
      leaderTerm,
      clock,
      logger: silentLogger,
    });
  }

  beforeEach(() => {
    jumpedSeconds = 0;
    begin();
  });
  afterEach(() => {
    for (const each of fixtures.splice(0)) each.end();
  });

  function set(path: string, policy: Partial<PathPolicy>): void {
    const { machine } = fixture;
    const inode = machine.at(path).id;
    machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, ...policy } });
  }

  /** Advances all clocks by the same amount. */
  async function pass(seconds: number): Promise<void> {
    const { machine, clock } = fixture;
    machine.wallSeconds += seconds;
    machine.clusterTimeMs += seconds * 1000;
    for (let i = 0; i < seconds; i++) {
      clock.advance(1000);
      await turn();
      await turn();
    }
  }

  it("delete only expired entries, level by level", async () => {
    const { machine } = fixture;
    for (const path of ["/t", "/t/a", "/t/a/b", "/other"]) machine.mkdir(path);
    for (const path of ["/t/x", "/t/a/b/y", "/other/z"]) machine.create(path);
    set("/t", { ttl: { seconds: 20, action: "delete" } });
    await pass(10);
    assert.equal(machine.exists("/t/a/b/y"), true);
    await pass(40);
    for (const path of ["/t/x", "/t/a/b/y"]) assert.equal(machine.exists(path), false);
    assert.equal(machine.exists("/other/z"), true);
    // Each directory's TTL restarted when its last entry was deleted.
    await pass(30);
    assert.equal(machine.exists("/t/a/b"), false);
    assert.equal(machine.exists("/t/a"), true);
    await pass(30);
    assert.equal(machine.exists("/t/a"), true, "somebody may have been given it");
  });

  it("propose nothing for expired files that must stay", async () => {
    const { machine } = fixture;
    for (const path of ["/t", "/t/frozen"]) machine.mkdir(path);
    machine.create("/t/frozen/f");
    set("/t", { ttl: { seconds: 1, action: "delete" } });
    set("/t/frozen", { immutable: true });
    await pass(10);
    assert.equal(machine.exists("/t/frozen/f"), true);
    assert.deepEqual(
      fixture.proposed.filter(({ kind }) => kind === "expire"),
      [],
    );
  });

  it("process 200 names at a time, without pausing on an idle leader [slow]", async () => {
    const { machine } = fixture;
    machine.mkdir("/t");
    const entries = Array.from({ length: 2100 }, (_, i) => entryOf(`f${String(i)}`));
    machine.isChecked = false;
    machine.unload(machine.at("/t").id);
    machine.done(pageOf(machine.at("/t").id, entries));
    set("/t", { ttl: { seconds: 10, action: "delete" } });
    await pass(13);
    assert.equal(machine.at("/t").childCount, 0);
    const ended = fixture.proposed.flatMap((each) =>
      each.kind === "expire" ? [each.names.length] : [],
    );
    assert.ok(ended.length > 10 && Math.max(...ended) <= 200, ended.join());
  });

  it("skip a backlogged UFS and resume when it catches up", async () => {
    const { machine } = fixture;
    const slow = fixture.mountBehind("slow", 1);
    const entries = Array.from({ length: 500 }, (_, i) => entryOf(`f${String(i)}`));
    machine.done(pageOf(slow.root, entries));
    machine.mkdir("/t");
    machine.create("/t/x");
    const ttl = { seconds: 4000, action: "delete" } as const;
    for (const path of ["/slow", "/t"]) set(path, { ttl });
    machine.wallSeconds += 5000;
    machine.clusterTimeMs += 5_000_000;
    await pass(5);
    assert.equal(machine.exists("/t/x"), false);
    assert.equal(machine.at("/slow").childCount, 300, "one page filled its queue");
    slow.catchUp();
    // The next walk is minutes away.
    await pass(5);
    assert.equal(machine.at("/slow").childCount, 0);
  });

  it("free only unpinned replicas of persisted files", async () => {
    const { machine, cached } = fixture;
    const worker = fixture.worker("w", obey);
    const session = machine.openSession();
    machine.mkdir("/t");
    machine.mkdir("/t/pinned");
    const of = { session, holders: [worker] };
    const stored = machine.write("/t/stored", 10, of);
    const pinned = machine.write("/t/pinned/x", 10, of);
    machine.settle();
    const kept = machine.write("/t/kept", 10, { ...of, writeType: "MUST_CACHE" });
    for (const each of [stored, pinned, kept]) {
      cached.put(worker, each, { from: 0, to: 10 });
    }
    set("/t/pinned", { pin: {} });
    set("/t", { ttl: { seconds: 5, action: "free" } });
    await pass(10);
    assert.deepEqual(
      dropped.map(({ inode }) => inode),
      [stored.inode],
    );
    assert.equal(machine.exists("/t/stored"), true);
  });

  for (const path of ["/t", "/t/f"]) {
    it(`ask no worker about freed files until one stores data, with the TTL on ${path}`, async () => {
      const { machine, cached } = fixture;
      const worker = fixture.worker("w", obey);
      machine.mkdir("/t");
      const file = machine.write("/t/f", 10, { session: machine.openSession(), holders: [worker] });
      machine.settle();
      set(path, { ttl: { seconds: 5, action: "free" } });
      await pass(15);
      lookups = 0;
      await pass(30);
      assert.equal(lookups, 0);
      cached.put(worker, file, { from: 0, to: 10 });
      activity++;
      await pass(5);
      assert.equal(dropped[0]?.inode, file.inode);
    });
  }

  it("suspend deletion during a clock jump", async () => {
    const { machine } = fixture;
    machine.mkdir("/t");
    machine.create("/t/x");
    set("/t", { ttl: { seconds: 100, action: "delete" } });
    await pass(5);
    jumpedSeconds = clockToleranceMs / 1000 + 1000;
    await pass(20);
    assert.equal(fixture.proposed.filter(({ kind }) => kind === "expire").length, 0);
    jumpedSeconds = 0;
    await pass(120);
    assert.equal(machine.exists("/t/x"), false);
  });

  it("continue under a new leader", async () => {
    const { machine } = fixture;
    machine.mkdir("/t");
    machine.create("/t/x");
    set("/t", { ttl: { seconds: 30, action: "delete" } });
    await pass(10);
    fixture.end();
    begin(new LeaderFixture(machine));
    await pass(40);
    assert.equal(machine.exists("/t/x"), false);
  });
});

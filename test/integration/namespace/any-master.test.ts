/** Counts what metadata reads and the change feed cost each of three masters. */
import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { directoryTopic } from "../../../src/rpc/protocol/master/feed.ts";
import type { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { eventually } from "../../support/eventually.ts";
import { watchFeed } from "../../support/feed.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";

const within = { deadlineMs: 30_000, idempotent: true };
const consistency = "linearizable";
const syncIntervalMs = 4000;

describe("Any master", () => {
  const directory = mkdtempSync(join(tmpdir(), "weir-any-master-"));
  let cluster: LocalCluster;
  let admin: WeirClient;
  let user: WeirClient;

  before(async () => {
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    const config = await configOfUser(cluster, { uid: 15_001 });
    user = await WeirClient.connect({ config, logger, name: "user", leases: true });
    for (const name of ["synced", "set"]) {
      mkdirSync(join(directory, name));
      for (const file of ["a", "b"]) writeFileSync(join(directory, name, file), file);
    }
    const options = { syncIntervalMs: String(syncIntervalMs) };
    await admin.mounts.add("/synced", `file://${directory}/synced`, { options });
    await admin.mounts.add("/set", `file://${directory}/set`, { immutable: true, shared: true });
  });

  after(async () => {
    await Promise.all([user.close(), admin.close()]);
    await cluster.close();
    rmSync(directory, { recursive: true, force: true });
  });

  const open = (path: string) =>
    ({ path, consistency, forReading: true, withLayout: true }) as const;

  async function follower(client = user): Promise<RpcClient> {
    await client.masters.call(masterApi.directoryLeases, { session: 0 as never }, within);
    return client.masters.each.find((master) => master !== client.masters.leader)!;
  }

  /** Returns the namespace reads that `work` sends, without their retries. */
  async function readsOf(work: () => Promise<unknown>): Promise<string[]> {
    const calls = new Map<object, string>();
    const originals = user.masters.each.map((master) => master.call.bind(master));
    for (const [i, master] of user.masters.each.entries()) {
      master.call = (method, request, options) => {
        // The change feed reads the root to see whether a master has recovered.
        const isProbe = (request as { inode?: number }).inode === rootInodeId;
        if ("consistency" in (request as object) && !isProbe)
          calls.set(request as object, method.name);
        return originals[i]!(method, request, options);
      };
    }
    await work();
    for (const [i, master] of user.masters.each.entries()) master.call = originals[i]!;
    return [...calls.values()];
  }

  it("serves the latest layout of a file, with a token only for those who may read it", async () => {
    for (let size = 1; size <= 5; size++) {
      const { inode } = await admin.writeFile("/file", Buffer.alloc(size), { mode: 0o644 });
      const request = { inode, offset: 0, length: 100, opened: false, consistency } as const;
      for (const master of user.masters.each) {
        const [resolved, located] = await eventually("a master without an election", () =>
          Promise.all([
            master.call(masterApi.resolve, open("/file"), within),
            master.call(masterApi.layout, request, within),
          ]),
        );
        for (const { layout } of [resolved, located])
          assert.deepEqual([layout?.segments[0]?.length, layout?.tokens?.length], [size, 1]);
      }
    }
    await admin.setAttributes("/file", { mode: 0o600 });
    const { inode: parent } = await admin.stat("/");
    const request = { parent, name: "file", consistency, withLayout: true } as const;
    assert.equal((await user.masters.call(masterApi.lookup, request, within)).layout, undefined);
  });

  it("serves a batch of known files, and redirects one with an unknown file", async () => {
    mkdirSync(join(directory, "batch/d"), { recursive: true });
    for (const file of ["a", "d/b"]) writeFileSync(join(directory, "batch", file), file);
    const options = { syncIntervalMs: "3600000" };
    await admin.mounts.add("/batch", `file://${directory}/batch`, { readOnly: true, options });
    await admin.stat("/batch/a");
    const resolve = async (path: string) => {
      const request = { paths: [{ path, willRead: { offset: 0, length: 1 } }], keep: undefined };
      return (await follower()).call(masterApi.resolveFiles, request, within);
    };
    assert.equal(
      (await eventually("a batch at a follower", () => resolve("/batch/a"))).layouts.length,
      1,
    );
    await assert.rejects(resolve("/batch/d/b"), { code: "NotLeader" });
  });

  it("redirects a read that is due for a sync, and serves it once the leader has checked", async () => {
    await admin.stat("/synced/a");
    const read = async () => (await follower()).call(masterApi.resolve, open("/synced/a"), within);
    await eventually("a read at a follower", read);
    await eventually("a redirect", () =>
      read().then(
        () => false,
        (error: unknown) => hasCode(error, "NotLeader"),
      ),
    );
    // The check finds no change, so the log does not tell the followers of it.
    const { layout } = await eventually("a read at a follower", async () => {
      await user.masters.call(masterApi.resolve, open("/synced/a"), within);
      return read();
    });
    assert.equal(layout?.ufs?.path.endsWith("a"), true);
  });

  it("opens an uncached file with one request, and one in a data set with none", async () => {
    const persisted = { mode: 0o644, writeType: "CACHE_THROUGH" } as const;
    await admin.writeFile("/once", Buffer.from("once"), persisted);
    // A read would add checks for appends, so look at the layout that the open has left instead.
    const read = async () => {
      const file = await user.open("/once");
      assert(user.inodes.layouts.cached(file.status, 0) !== undefined);
      await file.close();
    };
    assert.deepEqual(await readsOf(read), ["resolve"]);

    await admin.stat("/set/b");
    const { inode: set } = await user.inodes.walk(["set"]);
    await user.inodes.lookup(set, "b");
    const reads = await readsOf(async () => {
      const { inode } = await user.inodes.lookup(set, "b");
      await (await user.inodes.open(inode, { read: true, write: false })).close();
    });
    assert.deepEqual(reads, []);
  });

  it("is asked once for a status that several readers miss at once", async () => {
    const { inode } = await admin.mkdir("/missed");
    const stat = () => user.inodes.getStatus(inode);
    // A response that takes over a second is not cached.
    await eventually("a shared request", async () => {
      user.inodes.forget(inode);
      return (await readsOf(() => Promise.all([stat(), stat(), stat()]))).length === 1;
    });
  });

  it("sends a client no record from unrelated trees", async () => {
    const [mine, other] = [await admin.mkdir("/mine"), await admin.mkdir("/other")];
    const master = await follower();
    const { appliedIndex } = await user.masters.call(masterApi.resolve, open("/once"), within);
    const topics = [mine.parent!, mine.inode].map(directoryTopic);
    const feed = await eventually("a watch", () => watchFeed(master, topics, appliedIndex));
    const unrelated = new Set([other.inode]);
    for (let i = 0; i < 10; i++)
      unrelated.add((await admin.writeFile(`/other/${i}`, Buffer.from("x"))).inode);
    const { inode } = await admin.mkdir("/mine/new");
    const changes = await eventually("a confirmation", feed.changes).finally(feed.close);
    const records = changes.flatMap(({ inodes, links = [] }) => [...inodes, ...links.flat()]);
    assert(records.includes(inode));
    assert.deepEqual(
      records.filter((id) => unrelated.has(id)),
      [],
    );
  });

  it("is replaced by another while it is paused, and never serves what it missed", async () => {
    const master = await follower();
    const paused = cluster.masters[user.masters.each.indexOf(master)]!;
    paused.pause();
    try {
      await admin.writeFile("/once", Buffer.from("twice"));
      assert.equal(String(await buffer(user.readFile("/once"))), "twice");
    } finally {
      paused.resume();
    }
    const { layout } = await eventually("a read", () =>
      master.call(masterApi.resolve, open("/once"), within),
    );
    assert.equal(layout?.status.size, 5);
  });
});

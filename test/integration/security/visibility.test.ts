import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import {
  directoryTopic,
  inodeTopic,
  leaseRecallsTopic,
  sessionTopic,
} from "../../../src/rpc/protocol/master/feed.ts";
import { watchFeed } from "../../support/feed.ts";

const within = { deadlineMs: 20_000, idempotent: true };

describe("An ordinary user", () => {
  const directory = mkdtempSync(join(tmpdir(), "weir-visibility-"));
  let cluster: LocalCluster;
  let admin: WeirClient;
  let user: WeirClient;

  before(async () => {
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    const config = await configOfUser(cluster, { uid: 15_001 });
    user = await WeirClient.connect({ config, logger, name: "user" });
  });

  after(async () => {
    await Promise.all([user.close(), admin.close()]);
    await cluster.close();
    rmSync(directory, { recursive: true, force: true });
  });

  it("can still use another's file after it is unlinked", async () => {
    const { inode } = await admin.writeFile("/shared", Buffer.from("text"));
    await admin.remove("/shared");
    const request = { inode, offset: 0, length: 4, consistency: "linearizable" } as const;
    const { layout } = await user.masters.call(masterApi.layout, request, within);
    assert.equal(layout.tokens?.length, 1);
  });

  it("gets no block token or UFS fingerprint for an empty range of an unreadable file", async () => {
    const options = { mode: 0o600, writeType: "CACHE_THROUGH" } as const;
    const { inode } = await admin.writeFile("/unreadable", Buffer.from("text"), options);
    const request = { inode, offset: 1, length: 0, consistency: "linearizable" } as const;
    const { layout } = await user.masters.call(masterApi.layout, request, within);
    assert.deepEqual(layout.tokens ?? [], []);
    assert.equal(layout.ufs, undefined);
  });

  it("finishes a write after the directory has become private", async () => {
    await admin.mkdir("/drop", { mode: 0o777 });
    async function* chunks() {
      yield Buffer.from("before ");
      await admin.setAttributes("/drop", { mode: 0o700 });
      yield Buffer.from("after");
    }
    await user.writeFile("/drop/file", chunks());
    assert.equal((await admin.stat("/drop/file")).size, 12);
  });

  it("loses the watch of a directory that becomes private, and cannot get it back", async () => {
    const { inode } = await admin.mkdir("/closing", { mode: 0o755 });
    const master = user.masters.leader;
    const { appliedIndex: after } = await master.call(masterApi.status, { exact: false }, within);
    const topics = [directoryTopic(inode)];
    const feed = await watchFeed(master, topics, after);
    await admin.setAttributes("/closing", { mode: 0o700 });
    await admin.mkdir("/closing/new");
    const changes = await feed.changes().finally(feed.close);
    assert.deepEqual(
      changes.map(({ inodes, links, dropped }) => [inodes, links, dropped]),
      [[[], [], topics]],
    );
    const forbidden = [...topics, inodeTopic((inode + 1000) as InodeId), leaseRecallsTopic];
    const { session } = await admin.masters.call(masterApi.openSession, { clientName: "" }, within);
    forbidden.push(sessionTopic(session));
    const again = await watchFeed(master, forbidden, after);
    assert.deepEqual([again.refused, await again.changes().finally(again.close)], [forbidden, []]);
  });

  it("does not see mounts in private directories", async () => {
    mkdirSync(join(directory, "ufs"));
    await admin.mkdir("/private", { mode: 0o700 });
    await admin.mounts.add("/private/data", `file://${directory}/ufs`);
    const { mounts } = await user.masters.call(masterApi.mounts, {}, within);
    assert.deepEqual(
      mounts.map(({ path }) => path),
      ["/"],
    );
  });
});

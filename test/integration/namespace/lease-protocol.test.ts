/** Tests the masters' side of directory leases, with holders that speak the protocol by hand. */
import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { type LeaseMode, revokeAfterMs } from "../../../src/rpc/protocol/directory-leases.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import { TestSession, createCommand } from "../support/master-cluster.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { sessionTopic } from "../../../src/rpc/protocol/master/feed.ts";
import { watchFeed } from "../../support/feed.ts";
import { eventually } from "../../support/eventually.ts";

const within = { deadlineMs: 30_000, idempotent: true };
const consistency = "linearizable";

describe("The directory lease protocol", () => {
  const directory = mkdtempSync(join(tmpdir(), "weir-lease-protocol-"));
  let cluster: LocalCluster;
  let admin: WeirClient;
  let user: WeirClient;

  before(async () => {
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    const config = await configOfUser(cluster, { uid: 15_001 });
    user = await WeirClient.connect({ config, logger, name: "user" });
  });

  after(async () => {
    await Promise.all([user.close(), admin.close()]);
    await cluster.close();
    rmSync(directory, { recursive: true, force: true });
  });

  /** Lists a directory with a lease for a new session. */
  async function hold(path: string, lease: LeaseMode, { masters } = admin) {
    const { inode } = await admin.stat(path);
    const session = await TestSession.open(masters);
    const request = {
      directory: inode,
      after: undefined,
      limit: 500,
      consistency,
      withLayouts: true,
      holder: session.id,
      lease,
    } as const;
    const page = await masters.call(masterApi.list, request, within);
    assert.equal(page.lease?.mode, lease);
    const state = () => masters.call(masterApi.directoryLeases, { session: session.id }, within);
    const recalled = async () => {
      const feed = await watchFeed(masters.leader, [sessionTopic(session.id)], page.appliedIndex);
      return eventually("a recall", async () => (await feed.changes())[0]?.leaseRecalls).finally(
        feed.close,
      );
    };
    return { inode, session, request, page, state, recalled };
  }

  it("loads, leases and lists a cold directory in one request", async () => {
    mkdirSync(join(directory, "cold"));
    for (let i = 0; i < 100; i++) writeFileSync(join(directory, "cold", `f${i}`), "data");
    await admin.mounts.add("/cold", `file://${directory}/cold`);
    const { page, state } = await hold("/cold", "shared");
    assert.deepEqual([page.layouts?.length, page.status?.size, page.more], [100, 100, false]);
    assert.ok(page.token !== undefined && page.lease!.freshForMs! > 0);
    assert.equal(page.lease!.createsForMs, 0);
    for await (const chunk of admin.readFile("/cold/f0")) assert.equal(chunk.length, 4);
    assert.equal((await state()).leases[0]?.id, page.lease!.id);
  });

  it("lets an exclusive holder commit before another client reads, also on a follower", async () => {
    await admin.mkdir("/own");
    const { inode, session, state, recalled } = await hold("/own", "exclusive");
    const lookup = { parent: inode, name: "late", consistency } as const;
    await assert.rejects(
      admin.masters.call(masterApi.lookup, { ...lookup, holder: session.id }, within),
      { code: "NotFound" },
    );
    assert.deepEqual((await state()).recalls, []);
    const follower = admin.masters.each.find((each) => each !== admin.masters.leader)!;
    await assert.rejects(follower.call(masterApi.lookup, lookup, within), { code: "NotLeader" });
    const found = admin.stat("/own/late");
    const leases = await recalled();
    await session.create(inode, "late");
    await session.do({ kind: "releaseDirectories", leases });
    await found;
    assert.equal((await state()).leases[0]?.mode, "shared");
  });

  it("recalls a user's lease before an ancestor becomes private", async () => {
    for (const path of ["/top", "/top/sub"]) await admin.mkdir(path, { mode: 0o755 });
    const { session, recalled } = await hold("/top/sub", "shared", user);
    const closed = admin.setAttributes("/top", { mode: 0o700 });
    await session.do({ kind: "releaseDirectories", leases: await recalled() });
    await closed;
  });

  it("neither grants nor shows leases in the name of another's session", async () => {
    const { request, session } = await hold("/cold", "shared");
    assert.equal((await user.masters.call(masterApi.list, request, within)).lease, undefined);
    const { leases } = await user.masters.call(
      masterApi.directoryLeases,
      { session: session.id },
      within,
    );
    assert.deepEqual(leases, []);
  });

  it("completes a blocked change although its holder is silent and the leader changes", async () => {
    await admin.mkdir("/silent");
    const { state, recalled } = await hold("/silent", "shared");
    const made = admin.mkdir("/silent/new");
    await recalled();
    await admin.masters.call(masterApi.transferLeadership, { to: undefined }, within);
    await made;
    const { leases, recalls } = await state();
    assert.deepEqual([leases, recalls], [[], []]);
  });

  it("lets a create wait for a silent exclusive holder beyond its own timeout", async () => {
    await admin.mkdir("/stalled");
    const { inode, session, recalled } = await hold("/stalled", "exclusive");
    const operationTimeoutMs = revokeAfterMs + 2500;
    const config = { ...cluster.config, client: { ...cluster.config.client, operationTimeoutMs } };
    const other = await WeirClient.connect({ config, logger, name: "other" });
    other.waitOutOutages(60_000);
    try {
      const made = other.inodes.mkdir(inode, "lock", { mode: 0o755, uid: 0, gid: 0 });
      const refused = assert.rejects(made, { code: "AlreadyExists" });
      const leases = await recalled();
      await Promise.race([refused, sleep(2 * revokeAfterMs + 2000)]);
      await session.create(inode, "lock");
      const released = leases.map((each) => ({ ...each, keepsShared: false }));
      await session.do({ kind: "releaseDirectories", leases: released });
      await refused;
    } finally {
      await other.close();
    }
  });

  it("grants no leases while file operations are audited", async () => {
    const overrides = { security: { audit: { fileOperations: true } } };
    const audited = await LocalCluster.start({
      directory: mkdtempSync(join(directory, "audited-")),
      masters: 1,
      workers: 1,
      overrides,
    });
    const client = await WeirClient.connect({ config: audited.config, logger, name: "admin" });
    try {
      const session = await TestSession.open(client.masters);
      const mkdir = { ...createCommand(rootInodeId, "d", "directory"), leaseDirectory: true };
      await session.do(mkdir);
      await session.do({ kind: "acquireDirectories", inodes: [rootInodeId], mode: "shared" });
      const page = { directory: rootInodeId, after: undefined, limit: 1, consistency } as const;
      await client.masters.call(
        masterApi.list,
        { ...page, holder: session.id, lease: "shared" },
        within,
      );
      const { leases } = await client.masters.call(
        masterApi.directoryLeases,
        { session: session.id },
        within,
      );
      assert.deepEqual(leases, []);
    } finally {
      await client.close();
      await audited.close();
    }
  });
});

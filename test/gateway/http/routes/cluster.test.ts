import assert from "node:assert/strict";
import type { Cluster, ProblemList, WorkerDetail } from "../../../../src/api/schemas/cluster.ts";
import { formatVersion } from "../../../../src/lib/codec/format-version.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../../support/eventually.ts";
import { configOfUser } from "../../../support/users.ts";
import { AdminApi } from "./admin-api.ts";

describe("The cluster routes", function () {
  this.timeout(120_000);
  // A frozen master may only be slow, so the gateway waits for it up to this limit.
  const api = new AdminApi({ masters: 3, overrides: { client: { outageTimeoutMs: 5000 } } });
  const until = (what: string, holds: (cluster: Cluster) => boolean) =>
    eventually(what, async () => {
      const cluster = await api.ok<Cluster>("GET /cluster");
      return holds(cluster) && cluster;
    });
  const leaderOf = ({ leader }: Cluster) =>
    api.cluster.masters.find(({ name }) => name === leader)!;

  it("show masters, capacity and unpersisted bytes", async () => {
    await api.client.writeFile("/kept", Buffer.alloc(5000), { writeType: "MUST_CACHE" });
    const cluster = await until(
      "all masters to catch up",
      ({ masters, unpersistedBytes }) =>
        unpersistedBytes === 5000 && masters.every(({ lagEntries }) => lagEntries === 0),
    );
    assert.deepEqual(cluster.masters.map(({ role }) => role).sort(), [
      "follower",
      "follower",
      "leader",
    ]);
    assert.deepEqual(
      cluster.capacity.map((tier) => tier.capacityBytes),
      [2 ** 30, 2 ** 33],
    );
    assert.equal(typeof cluster.workers[0]!.heartbeatAgeMs, "number");
    assert.ok(!("stateHash" in cluster.masters[0]!));
  });

  it("let only admins drain a worker, and refuse to forget a live one", async () => {
    await api.fails("403 NotPermitted", "PUT /workers/1/drain", {}, api.user);
    const draining = await api.ok<WorkerDetail>("PUT /workers/1/drain");
    assert.equal(draining.state, "draining");
    await api.fails("409 Busy", "PUT /workers/2/drain");
    assert.equal((await api.ok<WorkerDetail>("DELETE /workers/1/drain")).state, "live");
    await api.fails("409 Busy", "DELETE /workers/1?force=true");
    await api.fails("404 NotFound", "GET /workers/9007199254740991");
  });

  it("let only admins finalize an upgrade, and only to the servers' version", async () => {
    const finalize = "POST /cluster/upgrade/finalize";
    const viewer = (await configOfUser(api.cluster, { uid: 1235, role: "read-only" })).security
      .token;
    const { upgrade } = await api.ok<Cluster>("GET /cluster", undefined, viewer);
    assert.deepEqual([upgrade?.state, upgrade?.clusterVersion], ["current", formatVersion]);
    for (const token of [viewer, api.user]) {
      await api.fails("403 NotPermitted", finalize, {}, token);
    }
    for (const body of [undefined, { version: formatVersion, force: true }]) {
      assert.deepEqual(await api.ok(finalize, body), { from: formatVersion, to: formatVersion });
    }
    for (const version of [formatVersion - 1, formatVersion + 1, "next"]) {
      await api.fails("400 InvalidArgument", finalize, { version });
    }
  });

  it("record an election, and keep answering when the next leader freezes", async () => {
    const first = await until("a leader", ({ hasQuorum }) => hasQuorum);
    await leaderOf(first).kill();
    const second = await until("an election", ({ hasQuorum }) => hasQuorum);
    assert.equal(second.elections[0]!.leader, second.leader);
    assert.ok(second.elections.some(({ leader }) => leader === first.leader));
    assert.equal(new Set(second.elections.map(({ term }) => term)).size, second.elections.length);

    leaderOf(second).pause();
    try {
      await api.fails("503 Unavailable", "GET /mounts");
      const outage = await api.ok<Cluster>("GET /cluster", undefined, api.user);
      assert.equal(outage.hasQuorum, false);
      const roleOf = (name?: string) => outage.masters.find((each) => each.name === name)!.role;
      assert.deepEqual([roleOf(first.leader), roleOf(second.leader)], ["down", "unresponsive"]);
      assert.deepEqual([outage.workers.length, outage.unpersistedBytes], [2, 5000]);
      // The remaining master waits a while before it gives its leader up.
      await eventually(
        "the missing quorum",
        async () => {
          const { problems } = await api.ok<ProblemList>("GET /problems");
          return (
            problems
              .map(({ kind }) => kind)
              .sort()
              .join() === "deadMaster,noQuorum,unresponsiveMaster"
          );
        },
        60_000,
      );
    } finally {
      leaderOf(second).resume();
    }
  });

  it("follow changes of the membership", async () => {
    const { masters } = await until("a quorum", ({ hasQuorum }) => hasQuorum);
    const { name } = masters.find(({ role }) => role === "down")!;
    const options = { deadlineMs: 20_000, idempotent: true };
    await api.client.masters.call(masterApi.removeMember, { name }, options);
    await until("two masters", (cluster) => cluster.masters.length === 2);
  });
});

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { QuorumWatch } from "../../../src/gateway/quorum-watch.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { MasterCluster } from "../support/master-cluster.ts";

describe("Masters that were all stalled", function () {
  this.timeout(120_000);

  it("wait for a paused leader, as do gateways, but replace a killed one", async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-stalled-"));
    const master = { electionGraceTicks: 5000 };
    const cluster = await MasterCluster.start(directory, { master });
    const connection = cluster.connect();
    const config = loadConfig({ file: { path: "weir.yaml", text: JSON.stringify({ master }) } });
    const quorum = new QuorumWatch(connection, config, silentLogger);
    const termAt = async (place: number) =>
      (
        await connection.each[place]!.call(
          masterApi.status,
          { exact: false },
          { deadlineMs: 10_000 },
        )
      ).term;
    try {
      await cluster.settled(connection);
      // The masters tolerate eight times this stall from now on.
      for (const each of cluster.masters) each.pause();
      await sleep(4000);
      for (const each of cluster.masters) each.resume();
      // A slow disk can start an election before the stall, and no grace period delays that one.
      await eventually("all masters to know one leader", async () => {
        const all = await cluster.settled(connection);
        return all.every(({ term, leader }) => leader !== undefined && term === all[0]!.term);
      });
      await eventually("the gateway to see the leader", () => quorum.state === "present");
      const leader = await cluster.leader(connection);
      const follower = (leader + 1) % cluster.masters.length;
      const before = await termAt(follower);

      cluster.masters[leader]!.pause();
      await sleep(8000);
      assert.equal(await termAt(follower), before);
      assert.notEqual(quorum.state, "lost");
      cluster.masters[leader]!.resume();
      await cluster.settled(connection);

      await cluster.masters[leader]!.kill();
      await eventually("an election", async () => (await termAt(follower)) > before);
    } finally {
      quorum.close();
      connection.close();
      await cluster.close();
      await rm(directory, { recursive: true, force: true });
    }
  });
});

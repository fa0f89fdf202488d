/** Tests masters with mistyped names or the data of a removed member. */
import assert from "node:assert/strict";
import { hasCode } from "../../../src/lib/errors.ts";
import { type Logger, silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LoopbackCluster } from "../support/loopback-cluster.ts";

/** Returns a logger that records warnings and errors. */
function listening(): { logger: Logger; said: string[] } {
  const said: string[] = [];
  const note = (_fields: object, message: string) => said.push(message);
  return { said, logger: { ...silentLogger, warn: note, error: note } };
}

describe("raft node: mismatched peers", function () {
  this.timeout(60_000);
  let cluster: LoopbackCluster;
  afterEach(() => cluster.stop());

  const mistyped = { clusterName: "tets" };

  /**
   * Starts `place` with a typing error in its file, and waits until a master has heard its refusal.
   */
  async function startMistyped(place: number, said: readonly string[]): Promise<void> {
    await cluster.start(place, mistyped);
    const refused = `Cannot connect to "master-${place + 1}": it refused this master`;
    await eventually(refused, () => said.some((each) => each.includes(refused)));
  }

  describe("that refuse it", () => {
    it("do not stop a master that a quorum accepts [slow]", async () => {
      const { logger, said } = listening();
      cluster = await LoopbackCluster.make(5, { logger });
      await cluster.startAll();
      await cluster.write("a");
      await cluster.converged();
      for (const { machine } of cluster.members) machine.flush();
      for (const place of [3, 4]) await cluster.crash(place);
      await cluster.write("b");
      for (const place of [3, 4]) await startMistyped(place, said);
      // Those whose file is wrong are refused by a majority, and end.
      await eventually("the end of those", () =>
        [3, 4].every((place) => cluster.members[place]!.fatal !== undefined),
      );
      await cluster.write("c");
      const fatals = cluster.members.slice(0, 3).map(({ fatal }) => fatal);
      assert.deepEqual(fatals, [undefined, undefined, undefined]);
    });

    it("are forgotten once they accept it [slow]", async () => {
      const { logger, said } = listening();
      cluster = await LoopbackCluster.make(3);
      for (const place of [0, 1, 2]) await cluster.start(place, place === 0 ? { logger } : {});
      await cluster.initialize();
      await cluster.write("a");
      await cluster.converged();
      for (const place of [2, 1]) {
        await cluster.crash(place);
        await startMistyped(place, said);
        await cluster.crash(place);
        // Restart with the corrected file.
        await cluster.start(place);
        await cluster.write(`after ${place}`);
        await cluster.converged();
      }
      assert.equal(cluster.members[0]!.fatal, undefined);
    });

    it("do not count if they have no valid data [slow]", async () => {
      const { logger, said } = listening();
      cluster = await LoopbackCluster.make(3);
      for (const place of [0, 1, 2]) await cluster.start(place, place === 0 ? { logger } : {});
      await cluster.initialize();
      await cluster.write("a");
      await cluster.converged();
      for (const place of [1, 2]) {
        await cluster.crash(place);
        cluster.wipe(place);
        await startMistyped(place, said);
      }
      assert.equal(cluster.members[0]!.fatal, undefined);
    });
  });

  describe("with the data of a removed member", () => {
    it("are not added under their old id, and then end [slow]", async () => {
      cluster = await LoopbackCluster.make(3);
      await cluster.startAll();
      await cluster.write("a");
      await cluster.converged();
      const gone = ((await cluster.leader()) + 1) % 3;
      await cluster.crash(gone);
      await (await cluster.leading()).removeMember(cluster.places[gone]!.name);
      await cluster.start(gone);
      const asked = { ...cluster.addressOf(gone), promote: true };
      await assert.rejects((await cluster.leading()).addMember(asked), (error) => {
        assert(hasCode(error, "InvalidArgument"));
        assert.match(error.message, /data of node .* removed; .* remove its data directory/);
        return true;
      });
      const fatal = await eventually("its end", () => cluster.members[gone]!.fatal);
      assert.match(fatal.message, /was removed from cluster "test"/);
      await cluster.crash(gone);
      cluster.wipe(gone);
      await cluster.start(gone);
      await (await cluster.leading()).addMember(asked);
      await cluster.write("b");
      assert.deepEqual(await cluster.converged(), ["a", "b"]);
    });

    it("are not added again if they originally joined by addition", async () => {
      cluster = await LoopbackCluster.make(1);
      await cluster.startAll();
      const place = await cluster.addMaster();
      await cluster.start(place);
      const leading = await cluster.leading();
      const asked = { ...cluster.addressOf(place), promote: false };
      await leading.addMember(asked);
      await cluster.write("a");
      await cluster.converged();
      cluster.members[place]!.machine.flush();
      await cluster.crash(place);
      await leading.removeMember("master-2");
      await cluster.start(place);
      await assert.rejects(leading.addMember(asked), (error) => hasCode(error, "InvalidArgument"));
    });
  });
});

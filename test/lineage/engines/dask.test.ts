import assert from "node:assert/strict";
import type { Engine } from "../../../src/lineage/engines/engine.ts";
import {
  engineWith,
  runnerOn,
  startLongJob,
  testEngine,
  withAttempt,
} from "../../contract/engine.ts";
import { type DaskCluster, python, startDask } from "../../support/servers/dask-cluster.ts";

describe("jobs on Dask [needs: dask] [needs: root]", function () {
  this.timeout(120_000);
  let cluster: DaskCluster;
  let dask: Engine;
  before(async () => {
    cluster = await startDask();
    dask = engineWith({ kind: "dask", scheduler: cluster.address, python, resources: { weir: 1 } });
    await dask.open();
  });
  after(async () => {
    await dask.close?.();
    await cluster.stop();
  });

  testEngine("Dask", () => dask);

  it("keeps the results of concurrent jobs separate", async () => {
    const endWith = (status: number) =>
      withAttempt(async (attempt) => {
        const { exitCode } = await attempt.run(runnerOn(dask), [`exit ${status}`], { shell: true });
        assert.equal(exitCode, status);
      })();
    await Promise.all([0, 1, 2, 71, 74, 255].map(endWith));
  });

  it(
    "rejects resource limits and a missing Python",
    withAttempt(async (attempt) => {
      await assert.rejects(attempt.run(runnerOn(dask), ["true"], { gpus: 1 }), {
        code: "NotSupported",
        message: /Dask does not assign devices/,
      });
      await assert.rejects(attempt.run(runnerOn(dask), ["true"], { cpuMillis: 1000 }), {
        code: "NotSupported",
      });
      const without = engineWith({ kind: "dask", scheduler: cluster.address, python: "/none" });
      await assert.rejects(without.open(), {
        code: "ConfigInvalid",
        message: /expected a Python with Dask/,
      });
    }),
  );

  it(
    "does not blame a job for a cluster crash, and resumes after the restart",
    withAttempt(async (attempt) => {
      const { outcome } = await startLongJob(attempt, runnerOn(dask));
      await cluster.process.kill();
      await assert.rejects(outcome, { code: "Unavailable" });
      assert.deepEqual(await attempt.outputs(), []);
      cluster.process.start();
      await cluster.process.ready(60_000);
      assert.equal((await attempt.run(runnerOn(dask), ["true"])).exitCode, 0);
    }),
  );
});

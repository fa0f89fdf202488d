import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { limitOptions, stateIn } from "../../../src/lineage/engines/slurm.ts";
import {
  engineWith,
  runnerOn,
  startLongJob,
  testEngine,
  untilGone,
  withAttempt,
} from "../../contract/engine.ts";
import { AttemptDirectory } from "../../contract/runner.ts";
import { SlurmCluster } from "../../support/servers/slurm-cluster.ts";

describe("jobs on Slurm [needs: slurm] [needs: root]", function () {
  this.timeout(120_000);
  let cluster: SlurmCluster;
  before(async () => {
    cluster = await SlurmCluster.start();
  });
  after(() => cluster.stop());
  const slurm = (settings: object = {}, owner?: string) =>
    engineWith({ kind: "slurm", configFile: cluster.configFile, ...settings }, owner);

  testEngine("Slurm", slurm);

  it(
    "discards the output of an externally cancelled job without blaming it",
    withAttempt(async (attempt) => {
      const { outcome } = await startLongJob(attempt, runnerOn(slurm()));
      await cluster.ask("scancel", "--user=nobody");
      await assert.rejects(outcome, { code: "Unavailable", message: /CANCELLED/ });
      assert.deepEqual(await attempt.outputs(), []);
      await untilGone(attempt);
    }),
  );

  it("cancels only the worker's own leftover jobs", async () => {
    const job = { command: ["true"], root: "/", limits: {}, lifetimeMs: 1 };
    for (const name of ["weir-1-a", "weir-11-a"])
      await slurm({ options: ["--hold"] }).submit({ ...job, name });
    assert.deepEqual(await slurm({}, "weir-1").open(), { limitsJobs: false });
    assert.equal(await cluster.ask("squeue", "-h", "--states=PENDING", "--format=%j"), "weir-11-a");
  });

  it(
    "reports invalid settings and the requirements for enforcing limits",
    withAttempt(async (attempt) => {
      await assert.rejects(slurm({ configFile: "/none" }).open(), {
        code: "ConfigInvalid",
        message: /configFile/,
      });
      await assert.rejects(slurm({ options: ["--queue=a"] }).open(), {
        code: "ConfigInvalid",
        message: /--queue/,
      });
      const astray = runnerOn(slurm({ options: ["--partition=none"] }));
      await assert.rejects(attempt.run(astray, ["true"]), {
        code: "ConfigInvalid",
        message: /worker.engine.*invalid partition/,
      });
      const limited = attempt.run(runnerOn(slurm()), ["true"], { memoryBytes: 2 ** 28 });
      await assert.rejects(limited, { code: "NotSupported", message: /ConstrainRAMSpace=yes/ });
    }),
  );

  it("gives jobs distinct GPUs, and none to a job that asks for none", async () => {
    const runner = runnerOn(slurm());
    const seenBy = async (gpus: number) => {
      const attempt = await AttemptDirectory.make();
      const options = { gpus, environment: { CUDA_VISIBLE_DEVICES: "0" } };
      const outcome = attempt.run(runner, ["printenv", "CUDA_VISIBLE_DEVICES"], options);
      return (await outcome.finally(() => attempt.remove())).stdoutTail;
    };
    await withAttempt(async (attempt) => {
      const { outcome } = await startLongJob(attempt, runner, { gpus: 1 });
      assert.deepEqual([await seenBy(2), await seenBy(0)], ["1,2\n", "\n"]);
      await assert.rejects(seenBy(4), { message: /not available.*asked for --gres=gpu:4/ });
      await writeFile(join(attempt.path, "work/go"), "");
      assert.equal((await outcome).exitCode, 0);
    })();
  });

  // A suite, so that it comes after all others: the node stays down.
  describe("whose node goes down", () => {
    it(
      "are not blamed",
      withAttempt(async (attempt) => {
        const { outcome } = await startLongJob(attempt, runnerOn(slurm()));
        await cluster.ask("scontrol", "update", "NodeName=localhost", "State=DOWN", "Reason=test");
        await assert.rejects(outcome, { code: "Unavailable", message: /NODE_FAIL/ });
        await untilGone(attempt);
      }),
    );
  });
});

describe("a Slurm with cgroups", () => {
  const config = `
SelectType              = select/cons_tres
SelectTypeParameters    = CR_CPU_MEMORY
TaskPlugin              = task/cgroup,task/affinity
ConstrainCores          = yes
ConstrainRAMSpace       = yes`;

  it("receives only the limits that it enforces", () => {
    const limits = { cpuMillis: 2000, memoryBytes: 2 ** 30 };
    assert.deepEqual(limitOptions(limits, config), ["--cpus-per-task=2", "--mem=1024M"]);
    assert.throws(() => limitOptions({ cpuMillis: 500 }, config), /whole number of processors/);
    for (const needed of ["cons_tres", "_MEMORY", "task/cgroup", "Cores", "RAMSpace"]) {
      assert.throws(() => limitOptions(limits, config.replace(needed, "")), {
        code: "NotSupported",
      });
    }
  });

  it("distinguishes a job over its limit from a killed or forgotten one", () => {
    const lines = ["OUT_OF_MEMORY|253|OutOfMemory|", "FAILED|9|JobLaunchFailure|", ""];
    assert.deepEqual(
      lines.map((line) => stateIn(line).kind),
      ["outOfMemory", "lost", "lost"],
    );
  });
});

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { loadConfig } from "../../../src/lib/config/config.ts";
import type { Engine } from "../../../src/lineage/engines/engine.ts";
import type { EngineRunnerOptions } from "../../../src/lineage/engines/engine-runner.ts";
import { noResources } from "../../../src/rpc/protocol/lineage/job-resources.ts";
import { nodeCommand, refusals } from "../../../src/lineage/engines/node-script.ts";
import { openFilesOnNode } from "../../../src/lineage/open-files.ts";
import type { JobRunner } from "../../../src/lineage/runner.ts";
import { eventually } from "../../support/eventually.ts";
import { runnerOn, times, withAttempt } from "../../contract/engine.ts";

const owner = { name: "weir-test", user: { uid: process.getuid!(), gid: process.getgid!() } };
const statusOf = ([program, ...args]: readonly string[]) =>
  spawnSync(program!, args, { stdio: "ignore" }).status!;

/** Runs each job `runCount` times while blocking this process, to mimic a killed worker. */
function blockingEngine(runCount = 1): Engine {
  let exitCode: number;
  return {
    title: "the test",
    offer: noResources,
    open: () => Promise.resolve({ limitsJobs: false }),
    submit: ({ command }) => {
      for (let run = 0; run < runCount; run++) exitCode = statusOf(command);
      return Promise.resolve();
    },
    stateOf: () => Promise.resolve({ kind: "exited", exitCode }),
    remove: () => Promise.resolve(),
  };
}

describe("jobs on any engine", () => {
  const runner = (options: Partial<EngineRunnerOptions> = {}) =>
    runnerOn(blockingEngine(), { owner, ...options });
  const impatient = { ...times, heartbeatTimeoutMs: 200 };

  it(
    "end by themselves when their worker is silent [slow]",
    withAttempt(async (attempt) => {
      const running = attempt.run(runner({ times: impatient }), ["sleep", "60"]);
      await assert.rejects(running, {
        code: "Unavailable",
        message: /lost contact with this worker/,
      });
    }),
  );

  it(
    "are aborted when their node is silent, whatever the engine reports [slow]",
    withAttempt(async (attempt) => {
      const engine: Engine = {
        ...blockingEngine(),
        submit: ({ root, name }) => writeFile(join(root, name, "report"), "begun\n"),
        stateOf: () => Promise.resolve({ kind: "inFlight", detail: "it runs" }),
      };
      const running = attempt.run(runner({ engine, times: impatient }), ["true"]);
      await assert.rejects(running, { code: "Unavailable", message: /it sent no heartbeat/ });
    }),
  );

  it(
    "tell which checkpoint files they have open",
    withAttempt(async (attempt) => {
      const engine: Engine = {
        ...blockingEngine(),
        submit({ command: [program, ...args] }) {
          const node = spawn(program!, args, { stdio: "ignore" });
          const state = () => ({ kind: "exited", exitCode: node.exitCode! }) as const;
          engine.stateOf = async () =>
            node.exitCode === null ? { kind: "inFlight", detail: "it runs" } : state();
          return Promise.resolve();
        },
      };
      const inner = runner({ engine });
      const watching: JobRunner = {
        async run(given) {
          const checkpointDirectory = join(given.root, "checkpoint");
          await mkdir(checkpointDirectory);
          const list = await openFilesOnNode(checkpointDirectory, undefined);
          const running = inner.run({ ...given, checkpointDirectory });
          await eventually("an answer", async () => (await list())?.modeOf("a b") === "write");
          const { modeOf } = (await list())!;
          await writeFile(join(checkpointDirectory, "go"), "");
          assert.deepEqual(["log", "closed"].map(modeOf), ["append", undefined]);
          return running;
        },
      };
      const script = `cd "$WEIR_CHECKPOINT_DIR"; echo >closed; exec 5<closed 6>>log 7>"a b"
        until [ -e go ]; do sleep 0.1; done`;
      assert.equal((await attempt.run(watching, [script], { shell: true })).exitCode, 0);
    }),
  ).timeout(30_000);

  it(
    "run once even if the engine restarts them",
    withAttempt(async (attempt) => {
      const running = attempt.run(runner({ engine: blockingEngine(2) }), ["echo run >>runs"], {
        shell: true,
      });
      await assert.rejects(running, { code: "Unavailable", message: /restarted it/ });
      assert.equal(await attempt.note("runs"), "run");
    }),
  );

  it(
    "end though a process that has left their group holds standard error",
    withAttempt(async (attempt) => {
      const text =
        "setsid sh -c 'echo $$ >pid; exec sleep 60' & until [ -s pid ]; do sleep 0.02; done; echo bye >&2";
      const { exitCode, stderrTail } = await attempt.run(runner(), [text], { shell: true });
      process.kill(Number(await attempt.note("pid")));
      assert.deepEqual([exitCode, stderrTail], [0, "bye\n"]);
    }),
  );

  it(
    "run only allowlisted programs, regardless of PATH",
    withAttempt(async (attempt) => {
      const strict = runner({ programs: ["/usr/bin/tr*"] });
      await writeFile(join(attempt.path, "true"), "#!/bin/sh\nexit 9", { mode: 0o755 });
      const environment = { PATH: `${attempt.path}:/usr/bin` };
      assert.equal((await attempt.run(strict, ["true"], { environment })).exitCode, 0);
      const refused = { code: "NotPermitted" };
      await assert.rejects(attempt.run(strict, ["id"]), refused);
      await assert.rejects(attempt.run(strict, ["/usr/bin/tr/../id"]), refused);
      await assert.rejects(attempt.run(strict, ["true"], { shell: true }), refused);
      await assert.rejects(
        attempt.run(strict, ["true"], { environment: { LD_PRELOAD: "x" } }),
        refused,
      );
    }),
  );

  it("never run as the wrong user", () => {
    assert.equal(statusOf(nodeCommand("/dev/null", owner.user.uid + 1)), refusals.otherUser);
  });

  it("have their settings validated, including those that no engine enforces", () => {
    const load = (worker: object) => () => loadConfig({ flags: { worker } });
    assert.throws(
      load({ engine: { kind: "pbs" } }),
      /expected a kind of slurm, dask or kubernetes/,
    );
    assert.throws(load({ engine: { kind: "dask", scheduler: "host" } }), /expected tcp:/);
    assert.throws(load({ engine: { kind: "kubernetes" } }), /expected the image[^]*VolumeClaim/);
    const confined = { engine: { kind: "slurm" }, jobUser: "nobody" };
    assert.throws(load(confined), /"worker.jobNetwork" is false: expected true/);
    assert.doesNotThrow(load({ ...confined, jobNetwork: true }));
  });
});

/** Contract tests for all job engines, in addition to the runner contract. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { engineSchema } from "../../src/lib/config/engine-config.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { Engine, EngineOwner } from "../../src/lineage/engines/engine.ts";
import { EngineRunner, type EngineRunnerOptions } from "../../src/lineage/engines/engine-runner.ts";
import type { JobOutcome, JobRunner } from "../../src/lineage/runner.ts";
import { engineOf } from "../../src/worker/jobs/engine.ts";
import { eventually } from "../support/eventually.ts";
import { AttemptDirectory, type AttemptOptions, testRunner } from "./runner.ts";

/** Jobs run as `nobody`, because Slurm rejects users that the host does not know. */
export const owner: EngineOwner = { name: "weir-test", user: { uid: 65_534, gid: 65_534 } };
export const times = {
  beatMs: 100,
  killGraceMs: 300,
  heartbeatTimeoutMs: 60_000,
  queueTimeoutMs: 60_000,
};

/** Creates an engine from `settings`, which has the format of `worker.engine`. */
export function engineWith(settings: object, name = owner.name): Engine {
  return engineOf(engineSchema.parse(settings), { ...owner, name }, tmpdir());
}

export function runnerOn(engine: Engine, options: Partial<EngineRunnerOptions> = {}): JobRunner {
  return new EngineRunner({ engine, owner, times, logger: silentLogger, ...options });
}

/** Runs a test with a temporary directory for one job attempt. */
export function withAttempt(
  test: (attempt: AttemptDirectory) => Promise<void>,
): () => Promise<void> {
  return async () => {
    const attempt = await AttemptDirectory.make();
    await test(attempt).finally(() => attempt.remove());
  };
}

/**
 * Starts a job and resolves once it has written half its output. The job exits with 0 when it is
 * asked to terminate or finds the file `go`.
 */
export async function startLongJob(
  attempt: AttemptDirectory,
  runner: JobRunner,
  options: AttemptOptions = {},
): Promise<{ outcome: Promise<JobOutcome> }> {
  const text = `trap "exit 0" TERM; exec 9>lock; flock 9; echo half >"$WEIR_OUT_0"; echo >ready
    until [ -e go ]; do sleep 0.1; done`;
  const outcome = attempt.run(runner, [text], {
    shell: true,
    outputs: 1,
    timeoutMs: 120_000,
    ...options,
  });
  await Promise.race([attempt.note("ready"), outcome]);
  return { outcome };
}

/** Waits until no job process holds the file `lock`. Pids are only valid on the job's node. */
export async function untilGone({ path }: AttemptDirectory): Promise<void> {
  const isFree = () => spawnSync("flock", ["-n", join(path, "work/lock"), "true"]).status === 0;
  await eventually("the processes of the job to end", isFree);
}

export function testEngine(name: string, engine: () => Engine): void {
  testRunner(name, () => runnerOn(engine()));

  it(
    "runs a job as its user in a clean environment, and kills leftover processes",
    withAttempt(async (attempt) => {
      const text =
        "exec 9>lock; flock 9; trap '' TERM; sleep 99 & echo $(id -u; id -G; env | grep -v ^CUDA_VISIBLE_DEVICES=$ | cut -d= -f1 | sort)";
      await attempt.run(runnerOn(engine()), [text], {
        shell: true,
        outputs: 1,
        captureStdout: true,
      });
      assert.equal(
        await attempt.output(0),
        "65534 65534 HOME LANG PATH PWD TMPDIR TZ WEIR_OUT_0\n",
      );
      await untilGone(attempt);
    }),
  );
}

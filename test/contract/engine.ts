/** What a runner does on every engine, beyond what all runners do. */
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

/** Its user is `nobody`: Slurm takes none that the machine does not know. */
export const owner: EngineOwner = { name: "weir-test", user: { uid: 65_534, gid: 65_534 } };
export const times = { beatMs: 100, killGraceMs: 300, heartbeatTimeoutMs: 60_000, queueTimeoutMs: 60_000 };

/** `settings`: as in `worker.engine`. */
export function engineWith(settings: object, name = owner.name): Engine {
  return engineOf(engineSchema.parse(settings), { ...owner, name }, tmpdir());
}

export function runnerOn(engine: Engine, options: Partial<EngineRunnerOptions> = {}): JobRunner {
  return new EngineRunner({ engine, owner, times, logger: silentLogger, ...options });
}

/** A test with a directory for one attempt. */
export function withAttempt(
  test: (attempt: AttemptDirectory) => Promise<void>,
): () => Promise<void> {
  return async () => {
    const attempt = await AttemptDirectory.make();
    await test(attempt).finally(() => attempt.remove());
  };
}

/** Resolves when a job runs that has written half of its output, and ends with 0 when it is told to end, or finds the file `go`. */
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

/** Waits until no process of a job holds its file `lock`: their pids mean nothing outside of their node. */
export async function untilGone({ path }: AttemptDirectory): Promise<void> {
  const isFree = () => spawnSync("flock", ["-n", join(path, "work/lock"), "true"]).status === 0;
  await eventually("the processes of the job to end", isFree);
}

export function testEngine(name: string, engine: () => Engine): void {
  testRunner(name, () => runnerOn(engine()));

  it(
    "runs a job as its user, with no variable of the worker or the engine, and ends what it leaves",
    withAttempt(async (attempt) => {
      const text =
        "exec 9>lock; flock 9; trap '' TERM; sleep 99 & echo $(id -u; id -G; env | cut -d= -f1 | sort)";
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

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdir } from "node:fs/promises";
import type { LineageId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LocalRunner } from "../../../src/lineage/local-runner.ts";
import type { RunJobTask } from "../../../src/rpc/protocol/tasks.ts";
import { type JobOptions, runJob } from "../../../src/worker/jobs/attempt.ts";
import { ScratchSweeper } from "../../../src/worker/jobs/scratch-sweeper.ts";
import { shellJob } from "../../support/shell-job.ts";
import { never, temporaryDirectory } from "../tools.ts";

describe("a job that fills its scratch disk [needs: root]", function () {
  this.timeout(60_000);

  it("fails, says why, and leaves nothing behind", async () => {
    const root = await temporaryDirectory();
    execFileSync("mount", ["-t", "tmpfs", "-o", "size=4m", "t", root.path]);
    try {
      let log = "";
      const sweeper = new ScratchSweeper(silentLogger);
      const options: Partial<JobOptions> = {
        scratchDir: root.path,
        sweeper,
        runner: new LocalRunner(),
        log: { write: (_, bytes) => void (log += bytes.toString()) },
      };
      const task: Partial<RunJobTask> = {
        owner: { uid: 0, gid: 0, groups: [], isAdmin: true },
        lineage: 1 as LineageId,
        epoch: 1 as WriteId,
        job: shellJob("cat /dev/zero > big 2> /dev/null", { captureStdout: false }),
        inputs: [],
        outputs: [],
      };
      const result = await runJob(task as RunJobTask, options as JobOptions, never);
      assert.ok(result.kind === "jobDone" && result.exitCode === 1, JSON.stringify(result));
      assert.match(log, /scratch directory is full/);
      await sweeper.sweep();
      assert.deepEqual(await readdir(root.path), []);
    } finally {
      execFileSync("umount", ["-l", root.path]);
      await root.remove();
    }
  });
});

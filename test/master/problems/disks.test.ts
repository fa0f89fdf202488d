import assert from "node:assert/strict";
import { tmpdir } from "node:os";
import { systemClock as clock } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { MasterChecks } from "../../../src/master/problems/master-checks.ts";
import { workerDiskProblems } from "../../../src/master/problems/worker-disks.ts";
import { isWarning } from "../../../src/rpc/protocol/problems.ts";

describe("disk problems", () => {
  it("include a master's journal write while it hangs, and its failing audit log", async () => {
    let ageMs = 11_000;
    const audit = { failure: undefined as string | undefined };
    const checks = new MasterChecks({
      name: "master-1",
      config: loadConfig({ flags: { "master.dataDir": tmpdir() } }),
      raft: { members: () => [] },
      journal: { oldestWriteAgeMs: () => ageMs },
      audit,
      credentials: undefined,
      clock,
    });
    assert.equal((await checks.own())[0]?.kind, "failingDisk");
    ageMs = 0;
    assert.deepEqual(
      (await checks.own()).filter((each) => !isWarning(each)),
      [],
    );
    audit.failure = "ENOSPC";
    assert.equal((await checks.own())[0]?.kind, "failingAudit");
    await checks.close();
  });

  it("name a worker's tier directories only in the examples, which users do not see", () => {
    const failing = [{ path: "/ssd/a", reason: 'Cannot write "/ssd/a"', blockFiles: 0 }];
    const trouble = { damagedBlocks: 0, repairedBlocks: 0, failing, full: ["/ssd/b"] };
    const problems = workerDiskProblems({ id: 1 as WorkerId, address: "host:1" }, trouble);
    const found = problems.map(({ kind, examples }) => `${kind} ${examples[0]!.path}`);
    assert.deepEqual(found, ["failingDisk /ssd/a", "fullDisk /ssd/b"]);
    for (const { message, hint } of problems) assert.doesNotMatch(message + hint, /ssd/);
  });
});

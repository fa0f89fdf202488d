import assert from "node:assert/strict";
import type { LineageId, WriteId } from "../../../../src/lib/ids.ts";
import { checkpointOf } from "../../../../src/master/state/lineage/kept-attempts.ts";
import { keptAttemptsOf } from "../../../../src/master/state/lineage/records.ts";
import { Machine } from "../machine-fixture.ts";
import { Jobs } from "./jobs-fixture.ts";

describe("the kept attempts of a job", () => {
  let machine: Machine;
  let jobs: Jobs;
  let lineage: LineageId;
  const place = { uid: 1, isAdmin: true, path: "/out" };

  const start = (resumeKey = "same") => {
    const attempt = { lineage, worker: jobs.worker, logPath: `log-${machine.index}`, resumeKey };
    return machine.done({ kind: "startAttempt", ...attempt }).writeId!;
  };
  const keep = (epoch: WriteId) => ({ kind: "keepCheckpoint", lineage, epoch }) as const;
  const fail = (epoch: WriteId, blameless = false) => {
    const end = { exitCode: 1, error: "failed", durationMs: 1, blameless, final: false };
    machine.done({ kind: "failAttempt", lineage, epoch, ...end });
  };
  const source = () => checkpointOf(machine.state, jobs.get(lineage))?.epoch;

  beforeEach(() => {
    machine = Machine.make();
    jobs = new Jobs(machine);
    lineage = jobs.record(["out"]);
  });

  it("never take the checkpoint of a late attempt", () => {
    const late = start();
    machine.done(keep(late));
    fail(late, true);
    const next = start();
    assert.equal(source(), late);
    machine.done(keep(next));
    machine.refused("Stale", keep(late));
    assert.equal(source(), next);
    assert.equal(keptAttemptsOf(machine.state, place).length, 1);
  });

  it("are eight at most, and failures do not displace a checkpoint", () => {
    const first = start();
    machine.done(keep(first));
    fail(first);
    for (let i = 0; i < 20; i++) fail(start("other"));
    assert.equal(source(), undefined);
    start();
    assert.equal(source(), first);
    assert.equal(keptAttemptsOf(machine.state, place).length, 8);
  });

  it("cannot be dropped by another user", () => {
    const epoch = start();
    fail(epoch);
    for (const uid of [0, 1]) {
      const claimed = { ...place, uid, isAdmin: false };
      const command = { kind: "dropAttempts", place: claimed, epochs: [epoch] } as const;
      machine.runAs({ uid, gid: 2, groups: [] }, command);
    }
    assert.equal(keptAttemptsOf(machine.state, place).length, 1);
  });
});

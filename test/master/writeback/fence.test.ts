import assert from "node:assert/strict";
import type { WritebackOpId, WorkerId } from "../../../src/lib/ids.ts";
import { fencedOps } from "../../../src/master/writeback/fence.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

const workerSuspectMs = 10_000;

describe("write-back from earlier leader terms", () => {
  let fixture: LeaderFixture;
  let worker: WorkerId;

  beforeEach(() => {
    fixture = new LeaderFixture();
    worker = fixture.machine.worker("one");
  });
  afterEach(() => fixture.end());

  const ending = () => {
    const { machine, registry, leaderTerm, clock } = fixture;
    const found = fencedOps({
      reader: machine.state,
      registry,
      leaderTerm,
      clock,
      workerSuspectMs,
    });
    return found && [...found];
  };
  const says = (ops: number[]) =>
    fixture.registry.report({
      worker,
      incarnation: "first",
      sequence: 0,
      full: true,
      changed: [],
      removed: [],
      usedBytes: [],
      freeSlots: 4,
      waitMs: 0,
      complete: true,
      jobs: false,
      term: fixture.leaderTerm.term,
      ending: ops as WritebackOpId[],
    });

  it("is unknown until every live worker reports or times out", () => {
    assert.equal(ending(), undefined);
    says([7]);
    assert.deepEqual(ending(), [7]);
    says([]);
    assert.deepEqual(ending(), []);
    const other = fixture.machine.worker("two");
    assert.equal(ending(), undefined, `worker ${String(other)} has not said`);
    fixture.clock.advance(workerSuspectMs + 1);
    assert.deepEqual(ending(), []);
  });

  it("is considered finished some time after its worker is lost", () => {
    says([7]);
    fixture.clock.advance(workerSuspectMs + 1);
    fixture.machine.done({ kind: "workerLost", worker });
    assert.deepEqual(ending(), [7], "the store may still be at it");
    fixture.clock.advance(60_000);
    assert.deepEqual(ending(), []);
  });
});

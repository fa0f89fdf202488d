import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { findFrequentElections } from "../../../src/master/problems/starvation.ts";
import {
  failuresOfJob,
  stuckTreeOps,
  stuckWriteback,
} from "../../../src/master/problems/stuck-work.ts";
import { pendingWritebackOpsPage } from "../../../src/master/reads/listings.ts";
import { mountsOf } from "../../../src/master/state/core/queries.ts";
import { StepFailures } from "../../../src/master/tree-ops/step-failures.ts";
import { RetryHistory } from "../../../src/worker/tasks/retry-history.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

describe("work without progress", () => {
  let fixture: LeaderFixture;
  beforeEach(() => {
    fixture = new LeaderFixture();
  });
  afterEach(() => fixture.end());

  /** Fails one attempt per position, on each worker in turn, and returns the problem's count. */
  async function stuckAfter(positions: readonly number[], { workers = 1, leaders = 0 }) {
    const { machine, clock } = fixture;
    const reader = machine.state;
    machine.mkdir("/a");
    const mount = mountsOf(reader)[0]!;
    const [op] = await pendingWritebackOpsPage(reader, mount.id, { after: undefined, limit: 1 });
    const histories = Array.from({ length: workers }, () => new RetryHistory(clock));
    for (const [i, position] of positions.entries()) {
      clock.advance(1000);
      await histories[i % workers]!.record({ op: op!.id, mount }, async (onProgress) => {
        onProgress(position);
        return { kind: "failed", taskId: i, code: "Cancelled", message: "no lease" };
      });
    }
    const failure = { attempts: leaders, error: "no lease" };
    const examples = leaders < 3 ? [] : [{ op: op!, ...failure }];
    const writeback = {
      stuck: () => ({ count: examples.length, examples }),
      progressOf: () => ({
        ...failure,
        isInFlight: false,
        hasStarted: false,
        errorCode: undefined,
        refusal: undefined,
      }),
    };
    const reports = histories.flatMap((each) => each.report());
    return stuckWriteback(mount, reports, { reader, writeback, clusterTimeMs: 0 }).count;
  }

  it("includes write-back that starts over on several workers, unknown to a new leader", async () => {
    assert.equal(await stuckAfter([9, 9, 7, 9], { workers: 2 }), 1);
  });

  it("counts write-back once if the leader knows of it too", async () => {
    assert.equal(await stuckAfter([9, 9, 9, 9], { leaders: 3 }), 1);
  });

  it("excludes write-back that gets further with each attempt", async () => {
    assert.equal(await stuckAfter([1, 2, 3, 4, 5], { leaders: 5 }), 0);
  });

  it("includes a job until an attempt outlasts the failed ones", () => {
    const attempts = [undefined, "lost", "lost", "lost again"].map((error, i) => ({
      epoch: i as WriteId,
      worker: 1 as WorkerId,
      exitCode: undefined,
      startedMs: i * 10_000,
      durationMs: 10_000,
      error,
    }));
    const stuck = { attempts: 3, forMs: 40_000, error: "lost again" };
    assert.deepEqual(failuresOfJob({ attempts }, 50_000), stuck);
    assert.equal(failuresOfJob({ attempts }, 120_000), undefined);
    assert.equal(failuresOfJob({ attempts: attempts.slice(0, 1) }, 10_000), undefined);
  });

  it("includes a tree operation until it advances", () => {
    const { machine, clock } = fixture;
    machine.mkdir("/a");
    const root = machine.at("/a").id;
    const change = { mode: { absolute: 0o700, clauses: [] }, uid: undefined, gid: undefined };
    const id = machine.done({ kind: "startTreeOp", inode: root, change }).treeOp!;
    const failures = new StepFailures({ reader: machine.state, clock, logger: silentLogger });
    const examples = () => stuckTreeOps(machine.state, failures.list())[0]?.examples;
    for (let i = 0; i < 3; i++) {
      assert.equal(examples(), undefined);
      failures.add(id, new WeirError("Busy", "it is busy"));
      clock.advance(5000);
    }
    assert.deepEqual(examples(), [
      { path: "/a", detail: "it is busy (3 failed attempts in 15 s)" },
    ]);
    const rest = { after: undefined, names: [], upTo: undefined, scanned: 0, error: undefined };
    machine.done({ kind: "stepTreeOp", treeOp: id, directory: root, last: true, ...rest });
    assert.equal(examples(), undefined);
  });

  it("includes frequent elections, until they are ten minutes old", () => {
    const seen = Array.from({ length: 7 }, (_, term) => ({ term, leader: "m", atMs: term * 1000 }));
    assert.equal(findFrequentElections(seen, 10_000)[0]?.count, 6);
    assert.deepEqual(findFrequentElections(seen.slice(1), 10_000), []);
    assert.deepEqual(findFrequentElections(seen, 602_000), []);
  });
});

/** Collectors that run while the work which needs their files is not recorded yet. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { basename } from "node:path";
import { setImmediate } from "node:timers/promises";
import { type LineageId, type MountId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { indexesDirectory, indexPath, logPath } from "../../../src/lib/reserved-names.ts";
import { expireAttempts } from "../../../src/master/gc/attempt-expiry.ts";
import { LeftoverSweeper } from "../../../src/master/gc/leftover-sweeper.ts";
import { buildOf, dataSetsOf } from "../../../src/master/state/core/data-sets.ts";
import { ufsOwnerOf } from "../../../src/master/state/core/queries.ts";
import { checkpointOf } from "../../../src/master/state/lineage/kept-attempts.ts";
import { workKey } from "../../../src/rpc/protocol/data-sets.ts";
import { Jobs } from "../state/lineage/jobs-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

describe("Running work", () => {
  let fixture: LeaderFixture;
  beforeEach(() => void (fixture = new LeaderFixture()));
  afterEach(() => fixture.end());
  const contextOf = ({ machine, propose, leaderTerm, clock }: LeaderFixture) => ({
    reader: machine.state,
    propose,
    leaderTerm,
    clock,
    logger: silentLogger,
  });

  it("keeps a finished part of an index that is not recorded yet", async () => {
    const { machine, clock } = fixture;
    for (const name of ["a", "b"]) {
      const place = { parent: rootInodeId, name, uri: `file:///${name}`, options: {} };
      machine.done({ kind: "mount", ...place, readOnly: true, immutable: true });
    }
    const [a, b] = dataSetsOf(machine.state).map(({ id }) => id) as [MountId, MountId];
    const stored = new Set<string>();
    const store = (mount: MountId) => {
      const path = indexPath(mount, randomUUID(), ufsOwnerOf(machine.state));
      stored.add(basename(path));
      return path;
    };
    const sweeper = new LeftoverSweeper({
      ...contextOf(fixture),
      leftoverAgeMs: 1e9,
      moveOf: () => undefined,
      async run(task) {
        assert.ok(task.kind === "sweep" && task.path === indexesDirectory);
        for (const name of task.unused) stored.delete(name);
        return { kind: "swept", taskId: 1, candidates: [...stored], after: undefined };
      },
    });
    machine.onApplied = ({ events }) => sweeper.applied(events);
    const finish = async (mount: MountId, path: string) => {
      const { id: build, pending } = buildOf(machine.state, { id: mount })!;
      const totals = { rows: 1, files: 1, bytes: 5, upLinks: 0, digest: 1 };
      const file = { path, fingerprint: "f", size: 9, id: "0".repeat(22), footerOffset: 5 };
      const parts = [{ firstKey: "k", lastKey: "k", ...totals, ...file }];
      const done = { work: workKey(pending[0]!), parts, rest: [], skipped: 0, hasPrivate: false };
      machine.done({ kind: "addIndexPart", mount, build, ...done });
      for (let step = 0; step < 5; step++) {
        await setImmediate();
        clock.advance(1000);
      }
    };
    const [ofA, ofB] = [store(a), store(b)];
    const [, retriedOfB] = [store(a), store(b)];
    await finish(a, ofA);
    assert.deepEqual(
      [...stored],
      [ofA, ofB, retriedOfB].map((path) => basename(path)),
    );
    await finish(b, ofB);
    assert.deepEqual(
      [...stored],
      [ofA, ofB].map((path) => basename(path)),
    );
  });

  it("keeps an old checkpoint from which a repeated run has resumed", async () => {
    const { machine } = fixture;
    const jobs = new Jobs(machine);
    const start = (lineage: LineageId) => {
      const log = logPath(lineage, randomUUID(), "cluster");
      const attempt = { lineage, worker: jobs.worker, logPath: log, resumeKey: "key" };
      return machine.done({ kind: "startAttempt", ...attempt }).writeId!;
    };
    const first = jobs.record(["model"]);
    const epoch = start(first);
    machine.done({ kind: "keepCheckpoint", lineage: first, epoch });
    const failure = { exitCode: 1, error: "failed", durationMs: 1, blameless: false, final: true };
    machine.done({ kind: "failAttempt", lineage: first, epoch, ...failure });
    machine.done({ kind: "deleteLineage", lineage: first });
    const second = jobs.record(["model"]);
    start(second);
    const expire = (attempted: LineageId[]) =>
      expireAttempts(contextOf(fixture), {
        ageMs: 1,
        clusterTimeMs: () => Number.MAX_SAFE_INTEGER,
        attempted: () => attempted,
      });
    await expire([second]);
    assert.equal(checkpointOf(machine.state, jobs.get(second))?.epoch, epoch);
    await expire([]);
    assert.equal(checkpointOf(machine.state, jobs.get(second)), undefined);
  });
});

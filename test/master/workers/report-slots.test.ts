/** A12: many workers send large block reports at once, as after all masters were wiped. */
import assert from "node:assert/strict";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { type Heartbeat, WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { ChangeLog } from "../../../src/worker/storage/change-log.ts";
import { Reporter } from "../../../src/worker/heartbeat/reporter.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const blockFiles = 2100;
/** No dirty replicas. */
const none = function* (): Generator<never, undefined> {};

describe("full reports", () => {
  let clock: ManualClock;
  let locations: Locations;
  let registry: WorkerRegistry;

  beforeEach(() => {
    clock = new ManualClock();
    locations = new Locations();
    registry = new WorkerRegistry({ clock, locations });
  });

  /**
   * Creates a worker with `count` block files. Its heartbeat returns whether it sent a page of a
   * long report.
   */
  function worker(id: number, count = blockFiles) {
    const changes = new ChangeLog((row) => ({ inode: row as InodeId, writeId: id as WriteId }));
    for (let inode = 1; inode <= count; inode++) changes.note(inode);
    const reporter = new Reporter({
      isScanned: true,
      tracked: {
        changes,
        reports: () => none(),
        report: (blockFile) => ({ ...blockFile, blocks: [0], dirty: false, length: 1 }),
      },
    });
    const of = { worker: id as WorkerId, incarnation: "a" };
    const beat = (): boolean => {
      const report = reporter.next();
      const rest = { usedBytes: [], freeSlots: 1, waitMs: 0, jobs: true };
      const told: Heartbeat = { ...of, ...report, ...rest };
      const isTaken = registry.report(told);
      if (report.slot === "wanted") reporter.slotAnswered(registry.takeSlot(told));
      else if (isTaken) reporter.acknowledged();
      else reporter.reset();
      return report.slot === "held";
    };
    const isKnown = () => registry.reportProgressOf(of.worker) !== undefined;
    return { beat, isKnown };
  }

  it("are sent by a few workers at a time until all are done", () => {
    const workers = Array.from({ length: 7 }, (_, i) => worker(i + 1));
    for (let rounds = 0; !workers.every(({ isKnown }) => isKnown()); rounds++) {
      assert.ok(rounds < 50, "some wait for ever");
      const pages = workers.filter(({ beat }) => beat()).length;
      assert.ok(pages <= 3, `${String(pages)} at once`);
      clock.advance(1000);
    }
    assert.equal(locations.blockFilesOf(blockFiles as InodeId).length, 7);
  });

  it("of one page need no slot, whoever has them", () => {
    const long = [1, 2, 3].map((id) => worker(id));
    for (const each of [...long, ...long]) each.beat();
    const short = worker(4, 10);
    short.beat();
    assert.ok(short.isKnown());
  });

  it("are not blocked by a worker that died mid-report", () => {
    const dying = [1, 2, 3].map((id) => worker(id));
    for (const each of [...dying, ...dying]) each.beat();
    const next = worker(4);
    next.beat();
    assert.equal(next.beat(), false);
    clock.advance(7001);
    next.beat();
    assert.equal(next.beat(), true);
  });
});

import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { forgetAbandonedWrites } from "../../../src/master/gc/abandoned-writes.ts";
import { OrphanSweeper } from "../../../src/master/gc/orphan-sweeper.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import type { TaskDispatcher } from "../../../src/master/workers/task-dispatcher.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

describe("An abandoned write", () => {
  let fixture: LeaderFixture;
  beforeEach(() => void (fixture = new LeaderFixture()));
  afterEach(() => fixture.end());

  /** Abandons a reservation, of which `worker` may have a block file. */
  function abandon() {
    const { machine, leaderTerm, clock } = fixture;
    const worker = machine.worker("a");
    machine.done({ kind: "workerLost", worker: machine.worker("lost long ago") });
    const session = machine.openSession();
    const { inode, writeId } = machine.done({ kind: "reserveInodes" }, session);
    machine.done({ kind: "beginTerm", term: 2, startedMs: 2 });
    machine.done({ kind: "closeSession", session });
    const locations = new Locations();
    const propose: LeaderFixture["propose"] = (commands) => fixture.propose(commands);
    const context = { reader: machine.state, propose, leaderTerm, clock, logger: silentLogger };
    return { worker, inode: inode!, writeId: writeId!, locations, context };
  }

  it("is remembered until no worker can have its data", async () => {
    const { machine } = fixture;
    const { worker, inode, writeId, locations, context } = abandon();
    const isKept = async ({ hasReported = true, hasUnclaimed = false } = {}) => {
      const unclaimed = { blockFiles: 1, bytes: 1 };
      const registry = {
        hasFullReport: (id: WorkerId) => id === worker && hasReported,
        disks: () =>
          hasUnclaimed
            ? { damagedBlocks: 0, repairedBlocks: 0, failing: [], unclaimed }
            : undefined,
      };
      await forgetAbandonedWrites({ ...context, locations, registry });
      return machine.state.entries("abandoned/").length > 0;
    };
    assert.ok(await isKept({ hasReported: false }));
    assert.ok(await isKept({ hasUnclaimed: true }));
    locations.put(worker, inode, writeId, [0]);
    assert.ok(await isKept());
    locations.removeWorker(worker);
    machine.done({ kind: "workerLost", worker });
    assert.ok(await isKept());
    machine.worker("a");
    assert.ok(!(await isKept()));
  });

  it("does not keep the search for orphans running while nothing changes", async () => {
    const { machine, locations, dispatcher } = fixture;
    const { context, worker } = abandon();
    const file = machine.write("/kept", 10, { session: machine.openSession(), holders: [worker] });
    locations.put(worker, file.inode, file.writeId, [0]);
    let scans = 0;
    const inodes = locations.inodes.bind(locations);
    locations.inodes = () => (scans++, inodes());
    const appliedIndex = () => machine.index;
    const options = { locations, dispatcher, appliedIndex, changeCount: appliedIndex };
    const sweeper = new OrphanSweeper({ ...context, ...options });
    for (let i = 0; i < 200; i++) await sweeper.step();
    assert.equal(scans, 1);
    machine.mkdir("/change");
    for (let i = 0; i < 200; i++) await sweeper.step();
    assert.equal(scans, 2);
  });

  it("is not deleted as an orphan while it is dirty", async () => {
    const { worker, inode, writeId, locations, context } = abandon();
    locations.put(worker, inode, writeId, [0]);
    const tasks: unknown[] = [];
    const dispatcher = {
      run: (task: unknown) => (tasks.push(task), Promise.resolve({ kind: "dropped" })),
    } as unknown as TaskDispatcher;
    const appliedIndex = () => fixture.machine.index;
    const changeCount = appliedIndex;
    await new OrphanSweeper({
      ...context,
      locations,
      dispatcher,
      appliedIndex,
      changeCount,
    }).step();
    const blockFiles = [{ inode, writeId }];
    assert.deepEqual(tasks, [{ kind: "dropBlockFiles", blockFiles, includesDirty: false }]);
  });
});

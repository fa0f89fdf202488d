import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Replicator } from "../../../src/master/replication/replicator.ts";
import { workersOf } from "../../../src/master/state/core/queries.ts";
import {
  acceptsNewReplicas,
  blockFileOf,
} from "../../../src/master/state/core/block-file-queries.ts";
import type { Medium } from "../../../src/rpc/protocol/types/workers.ts";
import type { WriteType } from "../../../src/rpc/protocol/namespace.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import { turn } from "../../support/manual-clock.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";

describe("dirty replicas in zones", () => {
  let fixture: LeaderFixture;
  let tasks: Extract<Task, { kind: "copyBlockFile" }>[];
  let full: Set<number>;
  let listings: number;
  /** Runs while a worker copies. Returning false fails the copy. */
  let onCopy: (worker: WorkerId) => boolean;

  beforeEach(() => {
    fixture = new LeaderFixture();
    tasks = [];
    full = new Set();
    listings = 0;
    onCopy = () => true;
  });
  afterEach(() => fixture.end());

  /** Starts a leader with one worker per letter, which is its zone. "-" means none. */
  function start(zones: string, medium: (id: number) => Medium = () => "SSD"): void {
    const { machine, locations, dispatcher, leaderTerm, clock, propose } = fixture;
    for (const [i, zone] of zones.split("").entries()) {
      const id: WorkerId = fixture.worker(`worker ${i}`, (task) => {
        if (task.kind !== "copyBlockFile") return obey(task);
        const { taskId, inode, writeId, size } = task;
        tasks.push(task);
        if (!onCopy(id)) return { kind: "failed", taskId, code: "NoSpace", message: "full" };
        locations.put(id, inode, writeId, [0], size);
        return { kind: "copied", taskId };
      });
      const tiers = [{ medium: medium(id), quotaBytes: 1000 }];
      machine.changeWorker(id, { zone: zone === "-" ? undefined : zone, tiers });
    }
    const replicas = new Replicator({
      ...fixture.caches,
      reader: machine.state,
      locations,
      propose,
      leaderTerm,
      clock,
      logger: silentLogger,
      objectOf: () => Promise.resolve(undefined),
      run: (task, placement, signal) => dispatcher.run(task, placement, signal),
      drop: () => Promise.resolve(0),
      load: () => Promise.resolve(),
      isInformed: () => true,
      changeCount: () => machine.index,
      wallTime: () => ({ sec: machine.wallSeconds, nsec: 0 }),
      targets: () => {
        listings++;
        return workersOf(machine.state)
          .filter(({ id }) => acceptsNewReplicas(machine.state, id))
          .map((each) => ({
            ...each,
            freeBytes: full.has(each.id) ? 100 : 1000 - each.id,
            media: each.tiers.map((tier) => tier.medium),
          }));
      },
    });
    machine.onApplied = ({ events, changes }) => replicas.applied(events, changes);
  }

  /** Writes a file, and returns a function that lists its holders. */
  function write(ids: number[], wanted: number, writeType: WriteType = "MUST_CACHE", path = "/f") {
    const { machine, locations } = fixture;
    const holders = ids as WorkerId[];
    const session = machine.openSession(1e9);
    const { inode, writeId } = machine.write(path, 10, { session, holders, wanted, writeType });
    for (const worker of holders) locations.put(worker, inode, writeId, [0], 10);
    return () => blockFileOf(machine.state, inode, writeId)!.holders.toSorted((a, b) => a - b);
  }

  async function pass(seconds = 20): Promise<void> {
    for (let i = 0; i < 2 * seconds; i++) {
      fixture.clock.advance(500);
      await turn();
    }
  }

  it("are added in zones that have none, as for a job's output", async () => {
    start("aabbc");
    const holders = write([1], 3);
    await pass();
    assert.deepEqual([holders(), tasks.length], [[1, 3, 5], 2]);
  });

  for (const command of [{ kind: "workerLost" }, { kind: "drainWorker", end: false }] as const) {
    it(`stay in different zones after ${command.kind}`, async () => {
      start("aabb");
      const holders = write([1, 3], 2);
      fixture.machine.done({ ...command, worker: 3 as WorkerId });
      await pass();
      assert.deepEqual([holders(), tasks.length], [[1, 4], 1]);
    });
  }

  it("move to another zone once it has room, and stay on disk", async () => {
    start("aab");
    full.add(3);
    const holders = write([1, 2], 2, "ASYNC_THROUGH");
    await pass();
    assert.deepEqual([holders(), tasks.length], [[1, 2], 0]);
    full.clear();
    await pass();
    assert.deepEqual([holders(), tasks.map(({ toDisk }) => toDisk)], [[1, 3], ["required"]]);
  });

  it("keep their disk replicas if the other zone has only memory", async () => {
    start("aab", (id) => (id === 3 ? "MEM" : "SSD"));
    const holders = write([1, 2], 2, "ASYNC_THROUGH");
    await pass();
    assert.deepEqual([holders(), tasks.length], [[1, 2, 3], 1]);
  });

  it("try another worker after a failed copy", async () => {
    start("aabb");
    onCopy = (worker) => worker !== 3;
    const holders = write([1, 2], 2);
    await pass();
    assert.deepEqual([holders(), tasks.length], [[1, 4], 2]);
  });

  it("are not released if the other holder loses its replica during the move", async () => {
    start("aab");
    const holders = write([1, 2], 2);
    onCopy = () => {
      fixture.locations.removeWorker(1 as WorkerId);
      return true;
    };
    await pass();
    assert.deepEqual(holders(), [1, 2, 3]);
  });

  it("are not examined one by one if every zone has one", async () => {
    start("aabb");
    for (let i = 0; i < 20; i++) write([1, 2, 3], 3, "MUST_CACHE", `/f${i}`);
    await pass();
    assert.ok(listings < 40, `the workers were listed ${listings} times`);
  });

  for (const [zones, ids] of Object.entries({ "--ab": [1, 2], aaa: [1, 2], aabb: [1, 2, 3] })) {
    it(`stay on workers ${ids.join(", ")} of the zones ${zones}`, async () => {
      start(zones);
      const holders = write(ids, ids.length);
      await pass();
      assert.deepEqual([holders(), tasks.length], [ids, 0]);
    });
  }
});

import assert from "node:assert/strict";
import type { InodeId, MountId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { type Heartbeat, WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const worker = 1 as WorkerId;
const inode = 7 as InodeId;
const writeId = 3 as WriteId;

function beat(overrides: Partial<Heartbeat> = {}): Heartbeat {
  return {
    worker,
    incarnation: "first",
    sequence: 0,
    full: false,
    changed: [],
    removed: [],
    usedBytes: [],
    freeSlots: 4,
    waitMs: 1000,
    complete: undefined,
    jobs: undefined,
    ...overrides,
  };
}
const has = (...blocks: number[]) => [
  { inode, writeId, blocks, dirty: undefined, length: undefined },
];

describe("WorkerRegistry", () => {
  let clock: ManualClock;
  let locations: Locations;
  let registry: WorkerRegistry;
  const holders = (block = 0) => locations.workersWith(inode, writeId, block);

  beforeEach(() => {
    clock = new ManualClock();
    locations = new Locations();
    registry = new WorkerRegistry({ clock, locations });
  });

  it("reports when a worker can reach a UFS again", () => {
    const mount = 4 as MountId;
    const away = { mount, forMs: 1, reason: "it is away" };
    const heard: MountId[] = [];
    const stop = registry.onUfsRecovered((of) => heard.push(of));
    registry.report(beat({ unhealthy: [away] }));
    registry.report(beat({ unhealthy: [away, { ...away, mount: 5 as MountId }] }));
    assert.deepEqual(heard, []);
    registry.report(beat({ unhealthy: [{ ...away, mount: 5 as MountId }] }));
    assert.deepEqual(heard, [mount]);
    stop();
    registry.report(beat());
    assert.deepEqual(heard, [mount]);
  });

  it("marks a report incomplete while a disk has hung since startup", () => {
    const hanging = { path: "/d", reason: "its disk does not answer", blockFiles: 0, hangs: true };
    const disks = { damagedBlocks: 0, repairedBlocks: 0, failing: [hanging] };
    const isUntold = () => locations.isEndangered(worker, { inode, writeId });
    registry.report(beat({ full: true, disks }));
    assert.ok(isUntold());
    registry.report(beat({ sequence: 1, changed: has(0), disks }));
    assert.ok(!isUntold(), "it has told of this one");
    registry.report(beat({ incarnation: "second", full: true, complete: true }));
    assert.ok(!isUntold());
    registry.report(beat({ incarnation: "second", sequence: 1, disks }));
    assert.ok(!isUntold(), "it had told all before, and names what lies there");
  });

  it("asks for a full report when it knows none", () => {
    assert.equal(registry.report(beat({ sequence: 5, changed: has(0) })), false);
    assert.deepEqual(holders(), []);
    assert.equal(registry.report(beat({ full: true, sequence: 6, changed: has(0) })), true);
    assert.deepEqual(holders(), [worker]);
  });

  it("takes a full report in pages, and then the changes", () => {
    assert(registry.report(beat({ full: true, changed: has(0, 1) })));
    assert(
      registry.report(
        beat({
          full: true,
          sequence: 1,
          changed: [
            { inode: 8 as InodeId, writeId, blocks: [2], dirty: undefined, length: undefined },
          ],
        }),
      ),
    );
    assert.deepEqual(holders(1), [worker]);
    assert.deepEqual(locations.workersWith(8 as InodeId, writeId, 2), [worker]);
    assert.deepEqual(locations.workersWith(8 as InodeId, writeId, 0), []);
    assert(registry.report(beat({ sequence: 2, removed: [{ inode, writeId }] })));
    assert.deepEqual(holders(1), []);
  });

  it("asks again after a gap, and keeps what it knows until the full report begins", () => {
    assert(registry.report(beat({ full: true, changed: has(0) })));
    assert.equal(registry.report(beat({ sequence: 2, removed: [{ inode, writeId }] })), false);
    assert.deepEqual(holders(), [worker]);
    assert(registry.report(beat({ full: true, sequence: 0, changed: [] })));
    assert.deepEqual(holders(), []);
  });

  it("deduplicates a repeated report", () => {
    assert(registry.report(beat({ full: true, changed: has(0) })));
    assert(registry.report(beat({ sequence: 1 })));
    assert(registry.report(beat({ sequence: 1 })));
    assert(registry.report(beat({ sequence: 2 })));
    assert.deepEqual(holders(), [worker]);
  });

  it("starts over when the worker was restarted", () => {
    assert(registry.report(beat({ full: true, changed: has(0) })));
    assert.equal(registry.report(beat({ incarnation: "second", sequence: 1 })), false);
    assert(registry.report(beat({ incarnation: "second", full: true, changed: [] })));
    assert.deepEqual(holders(), []);
  });

  it("holds a long poll until its timeout", async () => {
    const poll = registry.poll(beat({ waitMs: 500 }), 1, new AbortController().signal);
    assert.equal(registry.openPolls().length, 1);
    clock.advance(499);
    assert.equal(registry.openPolls().length, 1);
    clock.advance(1);
    assert.deepEqual(await poll, []);
    assert.equal(registry.openPolls().length, 0);
  });

  it("answers the older of two polls of one worker", async () => {
    const older = registry.poll(beat(), 1, new AbortController().signal);
    const newer = registry.poll(beat(), 2, new AbortController().signal);
    assert.deepEqual(await older, []);
    assert.equal(registry.pollOf(worker)?.connection, 2);
    registry.releasePolls();
    assert.deepEqual(await newer, []);
  });

  it("tells how long a worker has been silent", () => {
    assert.equal(registry.silentMs(worker), 2 ** 32);
    registry.report(beat({ full: true }));
    clock.advance(1500);
    assert.equal(registry.silentMs(worker), 1500);
  });
});

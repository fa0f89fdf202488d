import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { jobHosts } from "../../../src/master/leader/lineage.ts";
import type { Heartbeat } from "../../../src/master/workers/registry.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

describe("the workers for jobs", () => {
  let fixture: LeaderFixture;
  beforeEach(() => {
    fixture = new LeaderFixture();
  });
  afterEach(() => fixture.end());

  const heard = (worker: WorkerId, overrides: Partial<Heartbeat> = {}) =>
    fixture.registry.report({
      worker,
      incarnation: "x",
      sequence: 0,
      full: true,
      changed: [],
      removed: [],
      usedBytes: [],
      freeSlots: 4,
      waitMs: 0,
      complete: true,
      jobs: true,
      ...overrides,
    });
  const hosts = () => jobHosts(fixture.machine.state, fixture.registry);

  it("are those that accept jobs, with their reported slots", () => {
    const [first, second, third] = ["1", "2", "3"].map((uuid) => fixture.machine.worker(uuid));
    heard(first!, { jobs: false, jobSlots: 0 });
    heard(second!, { jobSlots: 7, jobMountPoint: "/mnt" });
    heard(third!);
    assert.deepEqual(hosts(), [
      {
        id: second,
        slots: 7,
        limitsJobs: false,
        isolatesJobs: false,
        mountPoint: "/mnt",
      },
      {
        id: third,
        slots: 2,
        limitsJobs: false,
        isolatesJobs: false,
        mountPoint: undefined,
      },
    ]);
  });

  it("exclude lost, draining and unresponsive workers", () => {
    const [first, second, third] = ["1", "2", "3"].map((uuid) => fixture.machine.worker(uuid));
    for (const worker of [first!, second!, third!]) heard(worker);
    fixture.machine.done({ kind: "workerLost", worker: first! });
    fixture.machine.done({ kind: "drainWorker", worker: second!, end: false });
    assert.deepEqual(
      hosts().map(({ id }) => id),
      [third],
    );
    fixture.clock.advance(3000);
    assert.deepEqual(hosts(), []);
  });
});

import assert from "node:assert/strict";
import { WorkerView } from "../../../src/master/leader/worker-view.ts";
import type { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";

describe("the leader's view of workers", () => {
  it("gives loads only the space of a disk that is smaller than its quota", () => {
    const fixture = new LeaderFixture();
    const worker = fixture.worker("w", obey);
    const reports: Partial<WorkerRegistry> = {
      capacityBytes: () => 100,
      heldBytes: () => [{ pinnedBytes: 10, dirtyBytes: 5 }],
    };
    const view = new WorkerView(
      fixture.machine.state,
      reports as WorkerRegistry,
      fixture.leaderTerm,
    );
    fixture.end();
    assert.equal(view.roomOn(worker), 80);
  });
});

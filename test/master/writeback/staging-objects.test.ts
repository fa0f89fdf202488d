import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { rootMountId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { stagingPath } from "../../../src/lib/reserved-names.ts";
import { mountKey } from "../../../src/master/state/core/keys.ts";
import { Spiller } from "../../../src/master/writeback/spiller.ts";
import { StagingObjects } from "../../../src/master/writeback/staging-objects.ts";
import { turn } from "../../support/manual-clock.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";

describe("Staging objects in a UFS that keeps failing", () => {
  let fixture: LeaderFixture;
  let tasks: string[];
  let quietMs: number;

  beforeEach(() => {
    [fixture, tasks, quietMs] = [new LeaderFixture(), [], Infinity];
  });
  afterEach(() => fixture.end());

  /** Writes a file to a worker, which is short of space if `isFull`. */
  function start(isFull: boolean) {
    const { machine, propose, leaderTerm, clock, registry } = fixture;
    const worker = fixture.worker("w", obey);
    const context = { reader: machine.state, propose, leaderTerm, clock, logger: silentLogger };
    const staging = new StagingObjects({
      ...context,
      workerSuspectMs: 0,
      packedLayoutOf: () => undefined as never,
      run: async ({ kind }) => {
        tasks.push(kind);
        if (isFull && kind === "deleteStaging") return { kind: "dropped", taskId: 0 };
        return { kind: "failed", taskId: 0, code: "NoSpace", message: "it is full" };
      },
    });
    const progress = {
      isInFlight: false,
      attempts: 1,
      error: "it is full",
      refusal: undefined,
      hasStarted: false,
      errorCode: undefined,
    };
    const writeback = { progressOf: () => progress, quietMs: () => quietMs };
    new Spiller({
      ...context,
      staging,
      writeback,
      registry,
      shortOfSpace: () => (isFull ? [worker] : []),
    });
    return machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
  }

  /** Returns the number of tasks of one kind that the next `seconds` bring. */
  async function count(kind: string, seconds: number, stepMs = 500): Promise<number> {
    tasks = [];
    for (let ms = 0; ms < seconds * 1000; ms += stepMs) {
      fixture.clock.advance(stepMs);
      await turn();
    }
    return tasks.filter((each) => each === kind).length;
  }

  it("are uploaded twice a minute, and again as soon as write-back succeeds", async () => {
    start(true);
    await count("stage", 200);
    const uploads = await count("stage", 120);
    assert.ok(uploads >= 3 && uploads <= 4, String(uploads));
    quietMs = 0;
    assert.ok((await count("stage", 10)) >= 3);
  });

  it("are deleted twice a minute, and given up an hour after an unmount", async () => {
    const { machine } = fixture;
    const path = stagingPath(randomUUID(), "cluster");
    machine.done({ kind: "startStaging", ...start(false), path });
    await count("deleteStaging", 200);
    const deletes = await count("deleteStaging", 120);
    assert.ok(deletes >= 3 && deletes <= 4, String(deletes));
    await count("deleteStaging", 4000, 30_000);
    assert.equal(machine.state.entries("staging/").length, 1);
    // The root mount cannot be unmounted, so hide it from the reader.
    const read = machine.state.read.bind(machine.state);
    machine.isChecked = false;
    machine.state.read = (schema, key) =>
      key === mountKey(rootMountId) ? undefined : read(schema, key);
    await count("deleteStaging", 120);
    assert.equal(machine.state.entries("staging/").length, 0);
  });
});

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import type { InodeId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { workerOf, workersOf } from "../../../src/master/state/core/queries.ts";
import { FailureDetector } from "../../../src/master/workers/failure-detector.ts";
import { isAbsent } from "../../../src/master/workers/process-probe.ts";
import { fencedOps } from "../../../src/master/writeback/fence.ts";
import { Placement } from "../../../src/rpc/placement.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

const timeouts = { workerRestartMs: 10_000, workerSuspectMs: 30_000, workerTimeoutMs: 600_000 };

describe("A worker that falls silent", () => {
  let fixture: LeaderFixture;
  let detector: FailureDetector;
  let worker: WorkerId;
  let isListening: boolean;
  let close: (isByPeer: boolean) => void;

  beforeEach(async () => {
    isListening = false;
    fixture = new LeaderFixture();
    const { machine, registry, dispatcher, propose, leaderTerm, clock } = fixture;
    worker = machine.worker("one");
    registry.watch(worker, { id: 1, onClose: (callback) => (close = callback) });
    detector = new FailureDetector({
      reader: machine.state,
      registry,
      dispatcher,
      propose,
      leaderTerm,
      clock,
      ...timeouts,
      logger: silentLogger,
      isAbsent: () => Promise.resolve(!isListening),
    });
    await detector.step();
  });
  afterEach(() => fixture.end());

  /** Returns the worker's state and whether it is suspect. */
  async function after(seconds: number, stepMs = 500): Promise<string> {
    for (let ms = 0; ms < seconds * 1000; ms += stepMs) {
      fixture.clock.advance(stepMs);
      await detector.step();
    }
    const { state, isSuspect } = workerOf(fixture.machine.state, worker)!;
    return isSuspect === true ? `${state}, suspect` : state;
  }

  it("is suspect soon, and lost only after the grace period", async () => {
    assert.equal(await after(30), "live");
    assert.equal(await after(1), "live, suspect");
    assert.equal(await after(569), "live, suspect");
    assert.equal(await after(1), "lost, suspect");
    assert.equal(fixture.proposed.length, 2);
  });

  it("is lost early if it has closed its connection, but keeps its lease", async () => {
    const { machine, registry, leaderTerm, clock } = fixture;
    const fenced = () =>
      fencedOps({ reader: machine.state, registry, leaderTerm, clock, ...timeouts });
    close(true);
    assert.equal(await after(10), "live");
    assert.equal(await after(1), "lost");
    assert.equal(fenced(), undefined);
    assert.equal(await after(20), "lost, suspect");
    assert.deepEqual(fenced(), new Set());
  });

  it("owns its stripes for the whole grace period, also if it has exited", async () => {
    const stripe = { inode: 7 as InodeId, offset: 0, blockSizeBytes: 1024 };
    const owner = () => new Placement(workersOf(fixture.machine.state)).owner(stripe);
    close(true);
    assert.equal(await after(600), "lost, suspect");
    assert.equal(owner(), worker);
    await after(5);
    assert.equal(owner(), undefined);
    assert.equal(fixture.proposed.length, 3);
  });

  it("has not exited while its port is open", async () => {
    close(true);
    isListening = true;
    assert.equal(await after(60), "live, suspect");
    isListening = false;
    assert.equal(await after(6), "lost, suspect");
  });

  it("has not exited if the connection timed out", async () => {
    close(false);
    assert.equal(await after(60), "live, suspect");
  });

  it("is not accused by a leader that was itself stalled", async () => {
    close(true);
    assert.equal(await after(700, 700_000), "live");
  });

  it("gets the full time again when it registers", async () => {
    await after(31);
    fixture.machine.worker("one");
    assert.equal(await after(30), "live");
  });

  it("can be forgotten once it is suspect", async () => {
    const forget = { kind: "forgetWorker", worker } as const;
    assert.equal(fixture.machine.run(forget).ok, false);
    await after(31);
    fixture.machine.done(forget);
    assert.equal(await after(0), "gone, suspect");
  });
});

describe("A probe of a worker's address", () => {
  it("tells an open port from a closed one", async () => {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    assert.equal(await isAbsent(address), false);
    await once(server.close(), "close");
    assert.equal(await isAbsent(address), true);
  });
});

import assert from "node:assert/strict";
import { mock } from "node:test";
import { setImmediate } from "node:timers/promises";
import { loadConfig } from "../../../src/lib/config/config.ts";
import type { WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import type { MasterParts } from "../../../src/master/handlers/context.ts";
import { ObsoleteObjects } from "../../../src/master/gc/obsolete-objects.ts";
import { Releases } from "../../../src/master/workers/releases.ts";
import { serveWorkers } from "../../../src/master/handlers/workers.ts";
import { type Heartbeat, WorkerRegistry } from "../../../src/master/workers/registry.ts";
import type { RpcServer } from "../../../src/rpc/tcp/server.ts";
import {
  type HeartbeatReply,
  writebackLeaseMsOf,
} from "../../../src/rpc/protocol/worker/heartbeats.ts";
import { ObservedMachine } from "../support/leader-fixture.ts";
import { ManualClock } from "../../support/manual-clock.ts";

type Handler = (request: unknown, call: unknown) => Promise<unknown>;

/** Sets up the heartbeat handler of a leader in term 2. */
function answering(
  machine: ObservedMachine,
  locations: Locations,
  readIndex = () => Promise.resolve(0),
) {
  const handlers = new Map<string, Handler>();
  const server = {
    handle: ({ name }: { name: string }, handler: Handler) => handlers.set(name, handler),
  };
  const clock = new ManualClock();
  const registry = new WorkerRegistry({ clock, locations });
  const releases = new Releases();
  machine.onApplied = ({ events }) => releases.applied(events);
  serveWorkers(
    server as unknown as RpcServer,
    {
      metastore: machine.state,
      locations,
      registry,
      clock,
      config: loadConfig({}),
      machine: machine.state,
      leadership: { leaderTerm: { term: 2 }, status: { term: 2 } },
      raft: { members: () => [], status: {}, readIndex },
      leading: () => ({
        releases,
        carryOvers: { since: () => [] },
        obsolete: new ObsoleteObjects(0),
        pinChanges: { since: () => undefined },
        shares: { tableFor: () => undefined },
        replicas: { copier: { isBeingCopied: () => false } },
        dispatcher: { cancelledOf: () => [] },
      }),
    } as unknown as MasterParts,
  );
  const call = { signal: new AbortController().signal, connection: { id: 1, onClose: () => {} } };
  const answer = async (beat: Partial<Heartbeat>) => {
    const rest = { changed: [], removed: [], usedBytes: [], freeSlots: 1, waitMs: 0 };
    const asked = { ...rest, complete: true, ...beat };
    return (await handlers.get("heartbeat")!(asked, call)) as HeartbeatReply;
  };
  const checkCached = async (blockFiles: readonly object[]) => {
    const checked = handlers.get("checkCached")!({ blockFiles }, call);
    clock.advance(1000);
    return await checked;
  };
  return { registry, answer, clock, checkCached };
}

describe("a worker's sweep of its cache", () => {
  it("is told only of data that is not in the UFS, and leaves no rows in the master's cache", async () => {
    const machine = ObservedMachine.start();
    const options = { session: machine.openSession(), holders: [machine.worker("a")] };
    const nameOf = (path: string, more = {}) => {
      const { inode, writeId } = machine.write(path, 50, { ...options, ...more });
      return { inode, writeId };
    };
    const stored = nameOf("/stored");
    const dirty = nameOf("/dirty", { writeType: "MUST_CACHE" });
    machine.settle();
    const replaced = { ...stored, writeId: (stored.writeId - 1) as WriteId };
    const notApplied = { ...stored, writeId: (2 ** 50) as WriteId };
    const { mock: loaded } = mock.method(machine.state, "readAhead");
    const { mock: evicted } = mock.method(machine.state, "evictReadAhead");
    const { checkCached } = answering(machine, new Locations());
    assert.deepEqual(await checkCached([stored, dirty, replaced, notApplied]), {
      orphaned: [replaced],
      unpersisted: [dirty],
    });
    assert.deepEqual(
      evicted.calls.map((each) => each.arguments),
      loaded.calls.map((each) => each.arguments),
    );
  });
});

describe("a heartbeat response", () => {
  it("releases a replica only if a holder is known to have the data", async () => {
    const machine = ObservedMachine.start();
    const [holder, other] = ["a", "b"].map((uuid) => machine.worker(uuid)) as [WorkerId, WorkerId];
    const session = machine.openSession();
    const options = { session, holders: [holder], writeType: "MUST_CACHE" } as const;
    const { inode, writeId } = machine.write("/x", 50, options);
    const locations = new Locations();
    const { answer, clock } = answering(machine, locations);
    const released = async (sequence: number) => {
      const changed = [{ inode, writeId, blocks: [0], dirty: true, length: 50 }];
      const beat = { worker: other, incarnation: "b", sequence, full: sequence === 0, changed };
      return (await answer(beat)).released;
    };
    assert.deepEqual(await released(0), [], "the holder has not told of its copy, or has lost it");
    await answer({ worker: holder, incarnation: "a", sequence: 0, full: true });
    locations.put(holder, inode, writeId, [0], 50);
    assert.deepEqual(await released(1), [{ inode, writeId }]);
    clock.advance(3000);
    assert.deepEqual(await released(2), [], "the holder may have died since its report");
  });

  it("releases a replica once persisted, without a new report", async () => {
    const machine = ObservedMachine.start();
    const worker = machine.worker("a");
    const { answer } = answering(machine, new Locations());
    const beat = { worker, incarnation: "a", full: false };
    const session = machine.openSession();
    const written = machine.write("/x", 50, { session, holders: [worker] });
    const released = async (sequence: number) =>
      (await answer({ ...beat, sequence, full: sequence === 0 })).released;
    assert.deepEqual(await released(0), []);
    machine.settle("print");
    assert.deepEqual(await released(1), [written]);
    assert.deepEqual(await released(2), []);
  });

  it("ends the reports of a released replica only once its data is in the UFS", async () => {
    const machine = ObservedMachine.start();
    const [holder, other] = ["a", "b"].map((uuid) => machine.worker(uuid)) as [WorkerId, WorkerId];
    const written = machine.write("/x", 50, { session: machine.openSession(), holders: [holder] });
    const { answer } = answering(machine, new Locations());
    const changed = [{ ...written, blocks: [0], dirty: false, length: 50 }];
    const beat = { worker: other, incarnation: "b", changed };
    assert.deepEqual((await answer({ ...beat, sequence: 0, full: true })).untracked, []);
    machine.settle("print");
    assert.deepEqual((await answer({ ...beat, sequence: 1, full: false })).untracked, [written]);
  });

  it("asks for a missed replica until the report that decides its loss", async () => {
    const machine = ObservedMachine.start();
    const worker = machine.worker("a");
    const written = machine.write("/x", 50, { session: machine.openSession(), holders: [worker] });
    const { answer, registry } = answering(machine, new Locations());
    const wanted = async (sequence: number) =>
      (await answer({ worker, incarnation: "a", sequence, full: sequence === 0 })).wanted;
    await wanted(0);
    assert.equal(registry.askFor(worker, written), 2);
    assert.deepEqual(
      [await wanted(1), await wanted(1), await wanted(2)],
      [[written], [written], []],
    );
  });

  it("can carry tasks for a worker that keeps reporting a released replica", async () => {
    const machine = ObservedMachine.start();
    const worker = machine.worker("a");
    const written = machine.write("/x", 50, { session: machine.openSession(), holders: [worker] });
    machine.settle("print");
    const { registry, answer } = answering(machine, new Locations());
    let polls = 0;
    registry.onPoll((poll) => {
      polls++;
      poll.answer([]);
    });
    const changed = [{ ...written, blocks: [0], dirty: true, length: 50 }];
    const beat = { worker, incarnation: "a", full: true, sequence: 0, waitMs: 1000, changed };
    assert.deepEqual((await answer(beat)).released, [written]);
    assert.equal(polls, 1);
  });

  it("comes early enough for the write-back lease to outlast two long polls", async () => {
    const machine = ObservedMachine.start();
    const { registry, answer, clock } = answering(machine, new Locations());
    const beat = { worker: machine.worker("a"), incarnation: "a", full: true, sequence: 0 };
    const { writebackLeaseMs } = await answer(beat);
    const waiting = answer({ ...beat, full: false, sequence: 1, waitMs: writebackLeaseMs! });
    assert.equal(registry.openPolls().length, 1);
    clock.advance(writebackLeaseMs! / 2 - 1);
    assert.equal(registry.openPolls().length, 0);
    await waiting;
  });

  it("grants a lease that leaves a cancelled upload 5 s before its task is reassigned", () => {
    for (const suspectMs of [10_000, 20_000, 30_000])
      assert.ok(suspectMs - writebackLeaseMsOf(suspectMs) >= 5000, `of ${suspectMs} ms`);
  });

  it("extends the write-back lease only if a quorum confirms the leader", async () => {
    const leaseWith = async (readIndex: () => Promise<number>) => {
      const machine = ObservedMachine.start();
      const { answer, clock } = answering(machine, new Locations(), readIndex);
      const beat = { worker: machine.worker("a"), incarnation: "a", full: true, sequence: 0 };
      const answered = answer(beat);
      await setImmediate();
      clock.advance(loadConfig({}).master.workerTimeoutMs);
      return (await answered).writebackLeaseMs;
    };
    assert.notEqual(await leaseWith(() => Promise.resolve(0)), 0);
    assert.equal(await leaseWith(() => Promise.reject(new Error("deposed"))), 0);
    assert.equal(await leaseWith(() => new Promise(() => undefined)), 0, "cut off");
  });

  it("shares a recent confirmation, without extending the lease beyond it", async () => {
    const machine = ObservedMachine.start();
    let rounds = 0;
    const { answer, clock } = answering(machine, new Locations(), () => Promise.resolve(rounds++));
    const beat = { worker: machine.worker("a"), incarnation: "a", full: true, sequence: 0 };
    const leaseMs = (await answer(beat)).writebackLeaseMs!;
    clock.advance(20);
    assert.deepEqual([(await answer(beat)).writebackLeaseMs, rounds], [leaseMs - 20, 1]);
    clock.advance(leaseMs / 10);
    assert.deepEqual([(await answer(beat)).writebackLeaseMs, rounds], [leaseMs, 2]);
  });

  it("carries tasks only for workers that follow this leader", async () => {
    const machine = ObservedMachine.start();
    const worker = machine.worker("a");
    const { registry, answer } = answering(machine, new Locations());
    const beat = { worker, incarnation: "a", full: true, sequence: 0, waitMs: 1000 };
    for (const term of [1, 3]) assert.deepEqual((await answer({ ...beat, term })).tasks, []);
    const waiting = answer({ ...beat, term: 2 });
    assert.equal(registry.openPolls().length, 1);
    registry.releasePolls();
    await waiting;
  });
});

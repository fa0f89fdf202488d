/** Unit tests of the host's components, for gaps found by mutation testing. */
import assert from "node:assert/strict";
import { type Clock, seededRandom } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Applier } from "../../../src/raft/host/applier.ts";
import { Driver } from "../../../src/raft/host/driver.ts";
import { Persister } from "../../../src/raft/host/persister.ts";
import type { JournalBatch } from "../../../src/raft/journal.ts";
import type { Entry, Index, Message, Term } from "../../../src/raft/types.ts";
import { eventually } from "../../support/eventually.ts";
import { MemoryJournal } from "../../support/fakes/memory-journal.ts";
import { entry, makeCore, message } from "../support/core-cluster.ts";
import { ListMachine } from "../support/list-machine.ts";

/** A clock that stands still. */
const noClock: Clock = { monotonicMs: () => 0, wallMs: () => 0, after: () => () => undefined };

/** A journal whose writes end when the test says so. */
async function heldJournal() {
  const journal = new MemoryJournal();
  await journal.initialize({ nodeId: "n1", clusterId: "c" });
  const batches: JournalBatch[] = [];
  const release: (() => void)[] = [];
  journal.append = async (batch) => {
    batches.push(batch);
    await new Promise<void>((resolve) => release.push(resolve));
  };
  return { journal, batches, release };
}

async function persisterOn({ journal }: { journal: MemoryJournal }) {
  const sent: Message[] = [];
  const persister = new Persister({
    journal,
    clock: noClock,
    logger: silentLogger,
    onPersisted: () => undefined,
    onHardStatePersisted: () => undefined,
    send: (messages) => sent.push(...messages),
    onFatal: (error) => assert.fail(String(error)),
  });
  let sequence = 0;
  const write = (entries: readonly Entry[], hardState?: { term: Term; vote: string }) =>
    persister.submit({ sequence: ++sequence, hardState, reset: undefined, entries }, []);
  return { persister, sent, write };
}

const turns = () => new Promise((resolve) => setImmediate(resolve));

describe("raft persister", () => {
  it("holds a message that needs no write until earlier writes finish", async () => {
    const held = await heldJournal();
    const { persister, sent, write } = await persisterOn(held);
    write([entry(1, 1)]);
    persister.submit(undefined, [message({ kind: "appendReply", to: "n2", ok: true, index: 1 })]);
    await turns();
    assert.deepEqual(sent, []);
    held.release[0]!();
    await eventually("the message", () => sent.length === 1);
  });

  it("writes only a batch's surviving entries and its last term and vote", async () => {
    const held = await heldJournal();
    const { write } = await persisterOn(held);
    write([entry(1, 1)]);
    await turns();
    // These writes form one batch, in which entries 2 and 3 are replaced.
    write([entry(2, 1), entry(3, 1)], { term: 2 as Term, vote: "n2" });
    write([entry(2, 3)]);
    write([entry(3, 3)]);
    held.release[0]!();
    await eventually("the group", () => held.batches.length === 2);
    const { hardState, entries } = held.batches[1]!;
    assert.deepEqual(
      entries.map(({ index, term }) => [index, term]),
      [
        [2, 3],
        [3, 3],
      ],
    );
    assert.deepEqual(hardState, { term: 2, vote: "n2" });
  });
});

describe("raft applier", () => {
  it("skips entries that a snapshot has covered", async () => {
    const machine = new ListMachine();
    const applied: number[] = [];
    const fatal: unknown[] = [];
    const applier = new Applier({
      machine,
      afterPoll: (callback) => setImmediate(callback),
      onApplied: (index) => applied.push(index),
      onFatal: (error) => fatal.push(error),
    });
    applier.between(async () => {
      machine.appliedIndex = 3;
    });
    applier.push([1, 2, 3, 4, 5].map((index) => entry(index, 1)));
    await eventually("the last one", () => applied.includes(5) || fatal.length > 0);
    assert.deepEqual(fatal, []);
    assert.deepEqual(machine.texts, ["4@1", "5@1"]);
  });

  it("uses smaller batches at the start of a backlog, before JIT warm-up", async () => {
    const calls: number[] = [];
    let applied = 0;
    const applier = new Applier({
      machine: { appliedIndex: 0, apply: async ({ length }) => void calls.push(length) },
      afterPoll: (callback) => setImmediate(callback),
      onApplied: (index) => (applied = index),
      onFatal: assert.ifError,
    });
    const payload = new Uint8Array(4096);
    applier.push(Array.from({ length: 2048 }, (_, i) => ({ ...entry(i + 1, 1), payload })));
    await eventually("the last one", () => applied === 2048);
    assert.deepEqual([calls[0], calls.at(-1)], [1, 4]);
  });
});

describe("raft driver", () => {
  it("R25: honours a heartbeat that arrives with the last tick of the timeout", () => {
    /**
     * Returns whether the node campaigns after `ticks`, with an optional heartbeat at the last
     * tick.
     */
    const asksAfter = (ticks: number, hears: boolean) => {
      const sent: Message[] = [];
      const core = makeCore({
        voters: ["n1", "n2", "n3"],
        hardState: { term: 1 as Term, vote: undefined },
        random: seededRandom(3),
      });
      let onTimer: () => void = () => undefined;
      let nowMs = 0;
      const checks: (() => void)[] = [];
      const driver = new Driver({
        core,
        journal: new MemoryJournal(),
        machine: new ListMachine(),
        clock: {
          monotonicMs: () => nowMs,
          wallMs: () => nowMs,
          after: (_delayMs, callback) => {
            onTimer = callback;
            return () => undefined;
          },
        },
        logger: silentLogger,
        tickMs: 10,
        electionTicks: 10,
        retainedEntries: 100,
        retainedBytes: 64 * 1024 ** 2,
        afterPoll: (callback) => checks.push(callback),
        send: (messages) => sent.push(...messages),
        sendSnapshot: () => undefined,
        snapshotFloor: () => Number.POSITIVE_INFINITY,
        onChange: () => undefined,
        onFatal: (error) => assert.fail(String(error)),
      });
      for (let tick = 1; tick <= ticks; tick++) {
        nowMs += 10;
        onTimer();
        if (tick === ticks && hears) {
          driver.receive(
            message({
              kind: "heartbeat",
              from: "n2",
              to: "n1",
              term: 1,
              commit: 0 as Index,
              readToken: 0,
            }),
          );
        }
        for (const check of checks.splice(0)) check();
      }
      return sent.some(({ kind }) => kind === "requestVote");
    };
    let ticks = 1;
    while (!asksAfter(ticks, false)) ticks++;
    assert.equal(asksAfter(ticks, true), false);
  });
});

/** Tests periodic write-back of files that stay open for writing. */
import assert from "node:assert/strict";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { SessionId, WorkerId } from "../../../src/lib/ids.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { intervalMs, persistOpenFiles } from "../../../src/master/writeback/open-file-writeback.ts";
import { WritebackQueue } from "../../../src/master/writeback/queue.ts";
import { commitCommand, createCommand, extentsOver } from "../state/machine-fixture.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { persistenceOf } from "../../../src/master/state/core/file-states.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";

const gibibyte = 1024 ** 3;

describe("files kept open for writing", () => {
  let fixture: LeaderFixture;
  let session: SessionId;
  let worker: WorkerId;
  /** Versions written to the UFS. */
  let stored: number[];
  /** Called when a worker is asked to persist something. */
  let onPersist: () => void;
  /** Whether the file changes between the persist command and its execution. */
  let movesOn: boolean;
  /** Number of persists that find an unexpected object in the UFS. */
  let strangers: number;

  beforeEach(() => {
    fixture = new LeaderFixture();
    stored = [];
    onPersist = () => undefined;
    movesOn = true;
    strangers = 0;
    const { machine, dispatcher, propose, clock, leaderTerm, locations } = fixture;
    const reader = machine.state;
    worker = fixture.worker("w", (task) => {
      if (task.kind === "writebackOp" && task.action.kind === "persist") {
        stored.push(task.action.layout.status.version);
        onPersist();
        const { taskId } = task;
        if (strangers-- > 0) return { kind: "failed", taskId, code: "Stale", message: "another" };
      }
      return obey(task);
    });
    const movesOf = () => new MoveIndex();
    const layouts = new LayoutBuilder({ reader, locations, movesOf, silentMs: () => 0 });
    const queue = new WritebackQueue({
      resync: () => undefined,
      reader,
      dispatcher,
      propose,
      clock,
      leaderTerm,
      logger: silentLogger,
      layoutOf: (op) => {
        if (op.action.kind === "persist" && movesOn) append("/log");
        return layouts.layoutToPersist(op);
      },
      recompute: async () => undefined,
      isCoalescing: () => false,
      replacesJobInput: () => false,
      isNeeded: () => false,
      endingElsewhere: () => new Set(),
      clusterTimeMs: () => machine.clusterTimeMs,
    });
    machine.onApplied = ({ events }) => queue.applied(events);
    void persistOpenFiles({ reader, propose, leaderTerm, clock, logger: silentLogger });
    session = machine.openSession();
  });
  afterEach(() => fixture.end());

  function create(path: string, of: { writeType?: "MUST_CACHE"; size?: number } = {}): void {
    const { machine } = fixture;
    const parent = machine.at("/").id;
    const command = createCommand(parent, path.slice(1), { lease: true, writeType: of.writeType });
    const { writeId, status } = machine.done(command, session);
    const { inode } = status!;
    const { size = 10 } = of;
    const extents = extentsOver(writeId!, 0, 10);
    const commit = commitCommand({ inode, writeId: writeId!, size, extents, holders: [worker] });
    machine.done({ ...commit, baseVersion: status!.version }, session);
  }

  function append(path: string, holeBytes = 0): void {
    const { machine } = fixture;
    const { id: inode, version: baseVersion, size, lease } = machine.at(path);
    if (lease === undefined) return;
    const { writeId } = lease;
    const extents = extentsOver(writeId, size, 10);
    const commit = { inode, writeId, size: size + 10 + holeBytes, extents, holders: [worker] };
    machine.done({ ...commitCommand(commit), baseVersion }, session);
  }

  async function pass(seconds: number): Promise<void> {
    for (let passed = 0; passed < seconds; passed += 10) {
      fixture.clock.advance(10_000);
      for (let turns = 0; turns < 4; turns++) await turn();
    }
  }

  it("A7: are persisted despite constant writes, at most once a minute", async () => {
    const { machine } = fixture;
    create("/log");
    await pass(50);
    assert.deepEqual(stored, [], "most files are written in less");
    await pass(30);
    assert.equal(stored.length, 1);
    const { version, persistedVersion } = machine.at("/log");
    assert.equal(persistedVersion, stored[0]);
    assert.equal(persistedVersion, version);
    append("/log");
    assert.equal(persistenceOf[machine.at("/log").writeback.kind], "none");
    await pass(40);
    assert.equal(stored.length, 1, "it goes there again and again");
    await pass(40);
    assert.equal(stored.length, 2);
  });

  it("are written back as new drafts, but not during an overwrite", async () => {
    const { machine } = fixture;
    const inode = machine.create("/log", { lease: true, draft: true }, session).inode;
    movesOn = false;
    const write = () => {
      const { version: baseVersion, lease } = machine.inode(inode);
      const { writeId } = lease!;
      const extents = extentsOver(writeId, 0, 10);
      const commit = { inode, writeId, baseVersion, size: 10, extents, holders: [worker] };
      machine.done(commitCommand(commit), session);
    };
    write();
    await pass(80);
    assert.equal(stored.length, 1);
    machine.done({ kind: "truncate", inode, size: 0, draft: true }, session);
    write();
    await pass(200);
    assert.equal(stored.length, 1);
  });

  it("record the uploaded version if they change during upload", async () => {
    const { machine } = fixture;
    create("/log");
    onPersist = () => append("/log");
    await pass(70);
    const { version, persistedVersion, writeback } = machine.at("/log");
    assert.deepEqual([persistedVersion, writeback.kind], [stored[0], "unqueued"]);
    assert.equal(version, persistedVersion + 1);
    const { lease, id: inode } = machine.at("/log");
    machine.done({ kind: "releaseLease", inode, writeId: lease!.writeId }, session);
    await pass(10);
    assert.deepEqual(
      [stored.at(-1), persistenceOf[machine.at("/log").writeback.kind]],
      [version, "persisted"],
    );
  });

  it("are retried promptly for a while after an external replacement", async () => {
    movesOn = false;
    strangers = 1;
    create("/log");
    await pass(70);
    assert.equal(stored.length, 1);
    const { lease, id: inode } = fixture.machine.at("/log");
    fixture.machine.done({ kind: "releaseLease", inode, writeId: lease!.writeId }, session);
    const isForgotten = fixture.proposed.some((each) => {
      return each.kind === "ufsDone" && each.fingerprint === undefined;
    });
    assert.equal(isForgotten, false, "the end of the lease counts on it");
    await pass(10);
    assert.equal(persistenceOf[fixture.machine.at("/log").writeback.kind], "persisted");
  });

  it("wait for up to ten minutes while they grow like a slow copy", async () => {
    create("/copy");
    const isAsked = () => fixture.proposed.some(({ kind }) => kind === "persist");
    const growFor = async (minutes: number) => {
      for (let i = 0; i < 2 * minutes; i++) {
        append("/copy", 10 * 1024 ** 2);
        await pass(30);
      }
    };
    await growFor(9);
    assert.equal(isAsked(), false);
    await growFor(3);
    assert.equal(isAsked(), true);
  });

  it("are persisted less often the larger they are", async () => {
    create("/log", { size: 2 * gibibyte });
    const isAsked = () => fixture.proposed.some(({ kind }) => kind === "persist");
    await pass(120);
    assert.equal(isAsked(), false);
    await pass(30);
    assert.equal(isAsked(), true);
    assert.equal(intervalMs(100 * gibibyte), 6_400_000);
  });

  it("get one log entry each if they have many links [slow]", async () => {
    const { machine } = fixture;
    const parent = machine.at("/").id;
    for (const path of ["/a", "/b"]) {
      create(path);
      for (let i = 0; i < 100; i++) {
        machine.done({
          kind: "link",
          inode: machine.at(path).id,
          parent,
          name: `${path.slice(1)}${i}`,
        });
      }
    }
    await pass(50);
    const queued: number[] = [];
    machine.onApplied = ({ events }) => {
      queued.push(events.filter(({ kind }) => kind === "writebackOpQueued").length);
    };
    await pass(30);
    assert.deepEqual(
      queued.filter((count) => count > 0),
      [101, 101],
    );
  });

  it("are not persisted if cache-only", async () => {
    create("/log", { writeType: "MUST_CACHE" });
    await pass(200);
    assert.deepEqual(stored, []);
  });
});

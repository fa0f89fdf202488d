import assert from "node:assert/strict";
import { rootInodeId, type WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { BlockFileCollector } from "../../../src/master/gc/block-file-gc.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { blockSizeBytes } from "../state/machine-fixture.ts";
import { OverwrittenFile } from "../state/overwritten-file.ts";
import { LeaderFixture, ObservedMachine, obey } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";

type CompactTask = Extract<Task, { kind: "compact" }>;
/** Enough dead bytes to trigger garbage collection for any file in these tests. */
const unnamed = 100_000;

describe("BlockFileCollector", () => {
  let fixture: LeaderFixture;
  let able: WorkerId[];
  let file: OverwrittenFile;
  /** Copy tasks sent to workers. */
  let tasks: CompactTask[];
  let answer: (task: CompactTask) => TaskResult;
  const succeed: typeof answer = ({ taskId, chain }) => {
    return { kind: "compacted", taskId, holders: chain };
  };

  beforeEach(() => {
    fixture = new LeaderFixture(ObservedMachine.start());
    tasks = [];
    answer = succeed;
    able = ["a", "b", "c"].map((uuid) =>
      fixture.worker(uuid, (task) => {
        if (task.kind !== "compact") return obey(task);
        tasks.push(task);
        return answer(task);
      }),
    );
    const { machine, locations, propose, dispatcher, leaderTerm, clock } = fixture;
    const reader = machine.state;
    const layouts = new LayoutBuilder({
      reader,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
    file = new OverwrittenFile(machine, "/a", able.slice(1));
    new BlockFileCollector({
      reader,
      propose,
      leaderTerm,
      clock,
      logger: silentLogger,
      packedLayoutOf: (inode, extents) => layouts.packedLayoutOf(inode, extents),
      run: (task, placement, signal) => dispatcher.run(task, placement, signal),
      workers: () => able,
    });
  });
  afterEach(() => fixture.end());

  async function pass(seconds: number): Promise<void> {
    for (let i = 0; i < seconds; i++) {
      fixture.clock.advance(1000);
      await turn();
    }
  }

  async function until(condition: () => boolean): Promise<void> {
    for (let seconds = 0; !condition(); seconds++) {
      assert.ok(seconds < 300, "it does not come");
      await pass(1);
    }
  }

  it("relocates only half-dead block files, block by block, keeping the replica count", async () => {
    const dense = file.write(0, 100);
    const half = file.write(100, 200);
    file.write(51, 150);
    const sparse = file.write(200, 400, { unnamed });
    await until(() => !file.isWanted);
    const references = [dense, half, sparse].map((each) => file.blockFile(each)!.references);
    assert.deepEqual(references, [1, 0, 0]);
    assert.deepEqual(
      tasks.map(({ from, to, chain }) => [from, to, chain]),
      [50, 100, 100].map((bytes) => [0, bytes, able.slice(1)]),
    );
    const [{ fileOffset, length, block }] = tasks[0]!.layout.segments as [
      CompactTask["layout"]["segments"][number],
    ];
    assert.deepEqual([fileOffset, length, block?.writeId, block?.offset], [0, 50, half, 50]);
  });

  it("makes progress despite a write during every copy", async () => {
    const sparse = file.write(0, 5 * blockSizeBytes, { unnamed });
    answer = (task) => {
      file.write(0, 1);
      file.write(450, 451, { release: false });
      return succeed(task);
    };
    await until(() => file.blockFile(sparse)!.references === 0);
  });

  it("relocates the rest of an extent that was overwritten during its copy", async () => {
    const sparse = file.write(0, 90, { unnamed });
    answer = (task) => {
      if (tasks.length === 1) file.write(10, 11);
      return succeed(task);
    };
    await until(() => !file.isWanted);
    assert.equal(file.blockFile(sparse)!.references, 0);
  });

  it("skips deleted files and data without holders", async () => {
    const { machine } = fixture;
    const removed = new OverwrittenFile(machine, "/b", able);
    removed.write(0, 10, { unnamed });
    machine.done({ kind: "unlink", parent: rootInodeId, name: "b", held: false });
    const worker = able[0]!;
    const writeId = file.write(0, 10, { unnamed, holders: [worker] });
    machine.done({ kind: "workerLost", worker });
    machine.done({ kind: "holderGone", worker, blockFiles: [{ inode: file.inode, writeId }] });
    await until(() => !file.isWanted && !removed.isWanted);
    assert.equal(tasks.length, 0);
  });

  it("waits a bounded time for a running persist", async () => {
    const sparse = file.write(0, 10, { unnamed });
    fixture.machine.done({ kind: "persist", inode: file.inode });
    await pass(500);
    assert.equal(tasks.length, 0);
    await until(() => file.blockFile(sparse)!.references === 0);
  });

  it("collects other block files while one is still open", async () => {
    const cut = file.write(100, 20_000);
    file.write(0, 10, { unnamed: 10 * unnamed, release: false });
    await pass(10);
    file.truncate(110);
    await until(() => file.blockFile(cut)!.references === 0);
  });

  it("waits for an open block file to close", async () => {
    const written = file.write(0, 10, { unnamed, release: false });
    await pass(100);
    assert.deepEqual([tasks.length, file.isWanted], [0, true]);
    file.write(10, 20);
    await until(() => !file.isWanted);
    assert.equal(file.blockFile(written)!.references, 0);
  });

  it("retries failed or under-replicated copies with backoff", async () => {
    const sparse = file.write(0, 10, { unnamed });
    answer = ({ taskId, chain }) =>
      tasks.length % 2 === 0
        ? { kind: "failed", taskId, code: "NoSpace", message: "full" }
        : { kind: "compacted", taskId, holders: chain.slice(1) };
    await pass(100);
    assert.ok(tasks.length > 2 && tasks.length < 10, `${tasks.length} attempts`);
    assert.equal(file.blockFile(sparse)!.references, 1);
    assert.equal(file.of.blockFileGc?.running, undefined);
    answer = succeed;
    await until(() => !file.isWanted);
    assert.equal(file.blockFile(sparse)!.references, 0);
  });

  it("defers a block file whose holder is unavailable", async () => {
    const all = able;
    const away = file.write(0, 10, { unnamed, holders: all.slice(0, 1) });
    const here = file.write(10, 20, { unnamed });
    able = all.slice(1);
    await until(() => file.blockFile(here)!.references === 0);
    await pass(100);
    assert.deepEqual([file.blockFile(away)!.references, file.isWanted], [1, true]);
    able = all;
    await until(() => !file.isWanted);
    assert.equal(file.blockFile(away)!.references, 0);
  });
});

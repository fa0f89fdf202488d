import assert from "node:assert/strict";
import { type InodeId, rootInodeId, type SessionId, type WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Compactor } from "../../../src/master/gc/compactor.ts";
import { firstRange } from "../../../src/master/gc/compaction-range.ts";
import type { RateLimited } from "../../../src/master/rate-limits/ufs-rate-limits.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { compactionThreshold } from "../../../src/master/state/extents/compaction.ts";
import type { WriteId } from "../../../src/lib/ids.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import type { Extent } from "../../../src/rpc/protocol/types/layouts.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { blockSizeBytes, commitCommand, entryOf, pageOf } from "../state/machine-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { LeaderFixture, ObservedMachine, obey } from "../support/leader-fixture.ts";
import { lowRateLimit } from "../support/low-rate-limit.ts";

type CompactTask = Extract<Task, { kind: "compact" }>;

describe("Compactor", function () {
  this.timeout(30_000);
  let fixture: LeaderFixture;
  let session: SessionId;
  let able: WorkerId[];
  /** Compaction tasks sent to workers. */
  let tasks: CompactTask[];
  let answer: (task: CompactTask) => TaskResult | Promise<TaskResult>;

  beforeEach(() => {
    fixture = new LeaderFixture(ObservedMachine.start());
    fixture.machine.isChecked = false;
    session = fixture.machine.openSession(1e9);
    tasks = [];
    answer = ({ taskId, chain }) => ({ kind: "compacted", taskId, holders: chain });
    able = ["a", "b", "c"].map((uuid) =>
      fixture.worker(uuid, (task) => {
        if (task.kind !== "compact") return obey(task);
        tasks.push(task);
        return answer(task);
      }),
    );
  });
  afterEach(() => fixture.end());

  function start(limits: RateLimited = {}): void {
    const { machine, locations } = fixture;
    const layouts = new LayoutBuilder({
      reader: machine.state,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
    new Compactor({
      ...limits,
      reader: machine.state,
      propose: fixture.propose,
      layoutOf: (inode, offset, length) => layouts.layoutOf(inode, offset, length),
      run: (task, placement, signal) => fixture.dispatcher.run(task, placement, signal),
      workers: () => able,
      leaderTerm: fixture.leaderTerm,
      clock: fixture.clock,
      logger: silentLogger,
    });
  }

  /** Creates a file of one-byte extents separated by one-byte holes. */
  function scattered(
    path: string,
    holders: readonly WorkerId[],
    count = compactionThreshold + 100,
    writeType: "MUST_CACHE" | "ASYNC_THROUGH" = "MUST_CACHE",
  ): InodeId {
    const { machine } = fixture;
    const { inode } = machine.create(path, { writeType, lease: true }, session);
    const { writeId } = machine.inode(inode).lease!;
    for (let from = 0, version = 1; from < count; from += 500, version++) {
      const extents: Extent[] = [];
      for (let i = from; i < Math.min(count, from + 500); i++) {
        const place = { blockIndex: i, offset: 0 };
        extents.push({ fileOffset: 2 * i, length: 1, writeId, ...place });
      }
      const size = 2 * Math.min(count, from + 500);
      const of = { inode, writeId, size, extents, holders, baseVersion: version };
      machine.done(
        commitCommand({ ...of, release: writeType === "MUST_CACHE" && size === 2 * count }),
        session,
      );
    }
    return inode;
  }

  /** Lets time pass until `condition` holds. */
  async function until(condition: () => boolean): Promise<void> {
    for (let i = 0; !condition(); i++) {
      assert.ok(i < 500, "it does not come");
      fixture.clock.advance(500);
      await turn();
    }
  }

  async function pass(seconds: number): Promise<void> {
    for (let i = 0; i < seconds; i++) {
      fixture.clock.advance(1000);
      await turn();
    }
  }

  it("waits for a rate limit that delays its reads of the UFS beyond the timeout", async () => {
    const { machine } = fixture;
    const store = { uri: "file:///m", readOnly: false, options: {} };
    const root = machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store }).status!;
    const size = 3 * compactionThreshold;
    machine.done(pageOf(root.inode, [entryOf("a", { size })]));
    const inode = machine.at("/m/a").id;
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    for (let from = 0, baseVersion = 1; from < size; from += 500, baseVersion++) {
      const extents = Array.from({ length: 250 }, (_, i) => from + 2 * i).map((fileOffset) => {
        return { fileOffset, length: 1, writeId, blockIndex: fileOffset, offset: 0 };
      });
      const commit = { inode, writeId, size, extents, holders: able, baseVersion };
      machine.done(commitCommand(commit), session);
    }
    const { rateLimits, waitFor } = lowRateLimit(fixture);
    answer = async ({ taskId, chain, layout }) => {
      await waitFor(layout.ufs!.mountId, 150);
      return { kind: "compacted", taskId, holders: chain };
    };
    start({ rateLimits });
    await until(() => tasks.length > 0);
    await until(() => fixture.proposed.some(({ kind }) => kind === "compactContent"));
    assert.equal(tasks.filter(({ from }) => from === tasks[0]!.from).length, 1);
  });

  it("keeps the replica count and prefers current holders", async () => {
    const inode = scattered("/a", [able[1]!, able[2]!]);
    start();
    await until(() => fixture.machine.inode(inode).compaction?.isWanted === false);
    assert.ok(fixture.machine.inode(inode).extentCount < compactionThreshold / 20);
    for (const { chain } of tasks) assert.deepEqual(chain, [able[1], able[2]]);
    assert.deepEqual(tasks[0]!.from, 0);
    assert.ok(tasks.every(({ to }, i) => i === 0 || to > tasks[i - 1]!.to));
  });

  it("writes to different zones", async () => {
    for (const [i, id] of able.entries()) fixture.machine.changeWorker(id, { zone: "baa"[i] });
    scattered("/a", [able[1]!, able[2]!]);
    start();
    await until(() => tasks.length > 0);
    assert.deepEqual(tasks[0]!.chain, [able[1], able[0]]);
  });

  it("keeps a file on disk that may have been fsynced", async () => {
    const tiers = [{ medium: "SSD", quotaBytes: 1e9 }] as const;
    fixture.machine.done({ kind: "registerWorker", uuid: "c", host: "c", address: "c:1", tiers });
    scattered("/database", [able[1]!, able[2]!], undefined, "ASYNC_THROUGH");
    start();
    await until(() => tasks.length > 0);
    assert.deepEqual([tasks[0]!.toDisk, tasks[0]!.chain[0]], ["required", able[2]]);
  });

  it("retries with backoff and leaves nothing in flight", async () => {
    const inode = scattered("/a", [able[0]!]);
    let failures = 0;
    const succeed = answer;
    answer = ({ taskId }) => {
      failures++;
      return { kind: "failed", taskId, code: "Unavailable", message: "no" };
    };
    start();
    await until(() => failures === 3);
    await until(() => fixture.machine.inode(inode).compaction?.running === undefined);
    answer = succeed;
    await until(() => fixture.machine.inode(inode).compaction?.isWanted === false);
    assert.ok(fixture.machine.inode(inode).extentCount < compactionThreshold / 20);
  });

  it("never reduces the replica count", async () => {
    const inode = scattered("/a", [able[0]!, able[1]!]);
    const { extentCount } = fixture.machine.inode(inode);
    answer = ({ taskId, chain }) => ({ kind: "compacted", taskId, holders: chain.slice(0, 1) });
    start();
    await until(() => tasks.length >= 2);
    able = [able[0]!];
    const before = tasks.length;
    await pass(100);
    assert.ok(tasks.length <= before + 1);
    assert.equal(fixture.machine.inode(inode).extentCount, extentCount);
  });

  it("aborts and redoes a previous leader's compaction", async () => {
    const inode = scattered("/a", [able[0]!]);
    const { machine } = fixture;
    const left = machine.done({ kind: "startCompaction", inode, from: 0, to: 50 }).writeId;
    start();
    await until(() => machine.inode(inode).compaction?.isWanted === false);
    assert.ok(tasks.every(({ writeId }) => writeId !== left));
    assert.ok(machine.inode(inode).extentCount < compactionThreshold / 20);
  });

  it("skips a frequently written range and returns to it", async () => {
    const inode = scattered("/a", [able[0]!]);
    const { machine } = fixture;
    const succeed = answer;
    let writes = 0;
    answer = (task) => {
      if (task.from === 0 && writes++ < 3) {
        const { writeId, status } = machine.done({ kind: "lease", inode }, session);
        const extents = [{ fileOffset: 0, length: 1, writeId: writeId!, blockIndex: 0, offset: 0 }];
        const { size, version } = status!;
        const of = { inode, writeId: writeId!, size, extents, holders: [able[0]!] };
        machine.done(commitCommand({ ...of, baseVersion: version, release: true }), session);
      }
      return succeed(task);
    };
    start();
    await until(() => machine.inode(inode).extentCount < compactionThreshold / 3);
    assert.equal(writes, 1);
    await until(() => machine.inode(inode).compaction?.isWanted === false);
    assert.equal(writes, 4);
    assert.ok(machine.inode(inode).extentCount < compactionThreshold / 20);
  });

  it("waits while the file is persisted", async () => {
    const inode = scattered("/a", [able[0]!]);
    fixture.machine.done({ kind: "persist", inode });
    start();
    await pass(100);
    assert.equal(tasks.length, 0);
    for (const op of fixture.machine.pending())
      fixture.machine.ufsDone(op.id, { fingerprint: "p" });
    await until(() => fixture.machine.inode(inode).compaction?.isWanted === false);
    assert.equal(tasks.length, 0);
  });

  it("forgets a deleted file", async () => {
    const inode = scattered("/a", [able[0]!]);
    fixture.machine.done({ kind: "unlink", parent: 1 as InodeId, name: "a", held: false });
    start();
    await until(() => fixture.machine.inode(inode).compaction?.isWanted === false);
    assert.equal(tasks.length, 0);
  });
});

describe("extents chosen for compaction", () => {
  const block = blockSizeBytes * 1000;
  const extentAt = (fileOffset: number, length: number): Extent => {
    return { fileOffset, length, writeId: 1 as WriteId, blockIndex: 0, offset: 0 };
  };
  const small = (from: number, count: number, gap: number) =>
    Array.from({ length: count }, (_, i) => extentAt(from + i * (10 + gap), 10));

  it("are many, small and close together", () => {
    assert.deepEqual(firstRange(small(0, 8, 0), block), { from: 0, to: 80, extentCount: 8 });
    assert.equal(firstRange(small(0, 7, 0), block), undefined);
    assert.equal(firstRange(small(0, 100, 70_000), block), undefined);
  });

  it("exclude large extents", () => {
    const extents = [...small(0, 3, 0), extentAt(30, block / 2), ...small(block, 9, 0)];
    assert.deepEqual(firstRange(extents, block), { from: block, to: block + 90, extentCount: 9 });
    const before = [...small(0, 8, 0), extentAt(80, block / 2)];
    assert.deepEqual(firstRange(before, block), { from: 0, to: 80, extentCount: 8 });
  });

  it("fit in one block file", () => {
    const all = small(0, 1000, 990);
    const range = firstRange(all, block)!;
    assert.ok(range.to - range.from <= 4 * block);
    assert.ok(range.extentCount < all.length);
  });
});

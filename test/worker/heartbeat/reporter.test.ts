import assert from "node:assert/strict";
import type { BlockFileId } from "../../../src/blocks/types.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { ChangeLog } from "../../../src/worker/storage/change-log.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { Reporter } from "../../../src/worker/heartbeat/reporter.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { blockFileOf, openStore, temporaryDirectory, twoTiers } from "../tools.ts";

const worker = 1 as WorkerId;

describe("a worker's block report", () => {
  let directory: Awaited<ReturnType<typeof temporaryDirectory>>;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let reporter: Reporter;
  let locations: Locations;
  let registry: WorkerRegistry;
  beforeEach(async () => {
    directory = await temporaryDirectory();
    ({ blockStore, writers } = await openStore(twoTiers(directory.path, [1e6, 1e6])));
    reporter = new Reporter(blockStore);
    locations = new Locations();
    registry = new WorkerRegistry({ clock: new ManualClock(), locations });
  });
  afterEach(async () => {
    await blockStore.close();
    await directory.remove();
  });

  async function write(inode: number): Promise<void> {
    const sink = await writers.open(blockFileOf(inode), { resumeAt: 0 });
    await sink.append(Buffer.from("content"));
    await sink.close({ keep: true });
  }

  /** Delivers a report, optionally dropping the response. */
  function report({ isAnswered = true } = {}): void {
    const beat = reporter.next();
    const rest = { usedBytes: [], freeSlots: 1, waitMs: 0, jobs: true };
    const isTaken = registry.report({
      worker,
      incarnation: "a",
      ...beat,
      ...rest,
    });
    if (!isAnswered) return;
    if (isTaken) reporter.acknowledged();
    else reporter.reset();
  }

  const known = () => [1, 2].filter((inode) => locations.blockFilesOf(blockFileOf(inode).inode)[0]);

  it("completes for many block files, regardless of earlier removals", () => {
    const changes = new ChangeLog(blockFileOf);
    for (let inode = 1; inode <= 6_000; inode++) changes.note(inode);
    for (let inode = 20_000; inode < 120_500; inode++) changes.noteRemoval(inode);
    const report = (id: BlockFileId) =>
      id.inode > 6_000 ? undefined : { ...id, blocks: [0], dirty: false, length: 1 };
    const reports = function* (): Generator<never, undefined> {};
    const paged = new Reporter({ isScanned: true, tracked: { changes, report, reports } });
    assert.equal(paged.next().slot, "wanted");
    paged.slotAnswered(true);
    const told = new Set<number>();
    for (let pages = 1, more = true; more; pages++) {
      assert(pages <= 7, "it begins again and again");
      const page = paged.next();
      for (const { inode } of page.changed) told.add(inode);
      more = page.more;
      paged.acknowledged();
    }
    assert.equal(told.size, 6_000);
  });

  it("repeatedly cycles through all dirty block files", () => {
    const reports = function* () {
      for (let inode = 1; inode <= 1200; inode++) {
        yield { ...blockFileOf(inode), blocks: [0], dirty: true, length: 1 };
      }
      return undefined;
    };
    const changes = new ChangeLog(blockFileOf);
    const turns = new Reporter({
      isScanned: true,
      tracked: { changes, report: () => undefined, reports },
    });
    const told = Array.from({ length: 4 }, () => {
      const { changed } = turns.next();
      turns.acknowledged();
      return [changed[0]!.inode, changed.length];
    });
    assert.deepEqual(told, [
      [1, 500],
      [501, 500],
      [1001, 200],
      [1, 500],
    ]);
  });

  it("lists a clean block file only until its data is in the UFS, or if it is asked for", async () => {
    await blockStore.put(blockFileOf(1), Buffer.from("cached"), { loaded: true });
    await write(2);
    report();
    assert.deepEqual(known(), [2]);
    await blockStore.tracked.untrack(blockFileOf(2));
    report();
    assert.deepEqual(known(), [2], "it is dirty");
    await blockStore.release(blockFileOf(2));
    report();
    assert.deepEqual(known(), [2], "other workers retain it");
    await blockStore.tracked.untrack(blockFileOf(2));
    blockStore.tracked.track(blockFileOf(1));
    report();
    assert.deepEqual(known(), [1]);
    blockStore.markDirty(blockStore.peek(blockFileOf(2))!);
    report();
    assert.deepEqual(known(), [1, 2], "it is needed again");
  });

  for (const isPacked of [false, true]) {
    it(`lists released ${isPacked ? "records" : "files"} after a restart, unless they are in the UFS`, async () => {
      for (const inode of [1, 2, 3]) {
        if (isPacked) await blockStore.put(blockFileOf(inode), Buffer.alloc(1), { loaded: false });
        else await write(inode);
        await blockStore.release(blockFileOf(inode), { isInUfs: inode === 3 });
      }
      await blockStore.tracked.untrack(blockFileOf(2));
      await blockStore.close();
      ({ blockStore } = await openStore(twoTiers(directory.path, [1e6, 1e6])));
      await blockStore.scanned;
      const { changed } = new Reporter(blockStore).next();
      assert.deepEqual(
        changed.map(({ inode, dirty }) => ({ inode, dirty })),
        [{ inode: blockFileOf(1).inode, dirty: false }],
      );
    });
  }

  for (const isEmpty of [false, true]) {
    const first = isEmpty ? "one that tells of the first block files" : "the first one";
    it(`includes removals that happened while a response was lost: ${first}`, async () => {
      if (isEmpty) report();
      await write(1);
      await write(2);
      report({ isAnswered: false });
      assert.deepEqual(known(), [1, 2]);
      blockStore.drop(blockStore.peek(blockFileOf(1))!);
      report();
      assert.deepEqual(known(), [2]);
      report();
      assert.deepEqual(known(), [2]);
    });
  }
});

import assert from "node:assert/strict";
import type { BlockFileId } from "../../../src/blocks/types.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { ChangeLog } from "../../../src/worker/heartbeat/change-log.ts";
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
      ...{ worker, incarnation: "a", ...beat, ...rest },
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
      id.inode > 6_000 ? undefined : { ...id, blocks: [0], kept: false, length: 1 };
    const dirtyReports = function* (): Generator<never, undefined> {};
    const paged = new Reporter({ changes, isScanned: true, report, dirtyReports });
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
    const dirtyReports = function* () {
      for (let inode = 1; inode <= 1200; inode++) {
        yield { ...blockFileOf(inode), blocks: [0], kept: true, length: 1 };
      }
      return undefined;
    };
    const changes = new ChangeLog(blockFileOf);
    const turns = new Reporter({ changes, isScanned: true, report: () => undefined, dirtyReports });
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

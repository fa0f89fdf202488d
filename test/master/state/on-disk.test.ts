/**
 * Tests that prefetching suffices on the LevelDB metastore and that its state matches the in-memory
 * one.
 */
import assert from "node:assert/strict";
import { systemClock } from "../../../src/lib/clock.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { applyEntry, rangesOf } from "../../../src/master/state/machine.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { commitCommand, extentsOver, Machine } from "./machine-fixture.ts";

/** Files written, overwritten, persisted, removed and reclaimed, and a session that ends. */
function lived(): Machine {
  const machine = Machine.make();
  const holders = [machine.worker("w1"), machine.worker("w2")] as const;
  const session = machine.openSession();
  machine.mkdir("/d");
  for (let i = 0; i < 5; i++) {
    const path = `/d/f${String(i)}`;
    const { inode } = machine.write(path, 250, { holders, session });
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    const extents = extentsOver(writeId, 100, 150);
    const commit = commitCommand({ inode, writeId, baseVersion: 2, size: 300, extents, holders });
    machine.done({ ...commit, release: i % 2 === 0 }, session);
    const blockFiles = [{ inode, writeId }];
    machine.done({ kind: "holderGone", worker: holders[i % 2]!, blockFiles });
  }
  machine.settle();
  machine.done({ kind: "unlink", parent: machine.at("/d").id, name: "f0", held: false });
  machine.done({ kind: "truncate", inode: machine.at("/d/f2").id, size: 120 });
  machine.done({ kind: "closeSession", session });
  machine.clusterTimeMs += 1000;
  const keys = machine.state.entries("garbage/").map(([key]) => key);
  machine.done({ kind: "reapGarbage", keys });
  machine.removeTree(rootInodeId, "d");
  return machine;
}

describe("the state machine on LevelDB", () => {
  it("finds all that it scans, flushed or not, and ends in the same state", () =>
    withTempDir(async (directory) => {
      const machine = lived();
      const options = { directory, clock: systemClock, logger: silentLogger, flushIntervalMs: 1 };
      let metastore = await openMetastore(options);
      for (const [i, entry] of machine.entries.entries()) {
        const index = i + 1;
        const ranges = rangesOf(entry, metastore);
        await metastore.load(ranges);
        applyEntry(metastore, index, entry);
        metastore.applied(index, 1);
        metastore.release(ranges);
        if (index % 10 === 0) await metastore.flush();
        if (index % 25 === 0) {
          await metastore.close();
          metastore = await openMetastore(options);
          assert.equal(metastore.appliedIndex, index);
        }
      }
      assert.equal(metastore.hash(), machine.state.hash());
      await metastore.close();
    }));
});

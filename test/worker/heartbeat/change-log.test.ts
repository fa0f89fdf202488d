import assert from "node:assert/strict";
import fc from "fast-check";
import { blockFileName } from "../../../src/blocks/types.ts";
import { type Change, ChangeLog, ChangeReader } from "../../../src/worker/heartbeat/change-log.ts";
import { blockFileOf } from "../tools.ts";

/** A change log of `count` block files that counts the entries visited by readers. */
class WalkedLog extends ChangeLog {
  steps = 0;

  constructor(count: number) {
    super();
    for (let inode = 1; inode <= count; inode++) this.add(inode);
  }

  add(inode: number): void {
    this.note(blockFileName(blockFileOf(inode)), blockFileOf(inode), false);
  }

  override *values(): Generator<Change, undefined> {
    for (const changes = super.values(); ; this.steps++) {
      const next = changes.next();
      if (next.done === true) return undefined;
      yield next.value;
    }
  }
}

describe("change log", () => {
  it("is not rescanned for an unresponsive master", () => {
    const log = new WalkedLog(10_000);
    const reader = new ChangeReader(log);
    let told = reader.first(20_000).at(-1)!.sequence;
    log.steps = 0;
    for (let inode = 10_001; inode <= 10_050; inode++) {
      log.add(inode);
      assert.equal(reader.since(told, 20_000)!.length, inode - 10_000);
    }
    told = log.sequence;
    log.add(1);
    assert.deepEqual(
      reader.since(told, 20_000)!.map(({ blockFile }) => blockFile),
      [blockFileOf(1)],
    );
    assert(log.steps < 200, `${log.steps} steps`);
  });

  it("brings a reader up to date however its pages interleave with changes", () => {
    const step = fc.record({
      inode: fc.nat(9),
      removed: fc.boolean(),
      read: fc.boolean(),
      lost: fc.boolean(),
    });
    fc.assert(
      fc.property(fc.array(step), fc.integer({ min: 1, max: 3 }), (steps, limit) => {
        const log = new ChangeLog();
        const reader = new ChangeReader(log);
        const real = new Set<string>();
        const seen = new Set<string>();
        let told = 0;
        const read = ({ isLost } = { isLost: false }): number => {
          const page = reader.since(told, limit)!;
          if (isLost) return page.length;
          for (const { blockFile, removed, sequence } of page) {
            if (removed) seen.delete(blockFileName(blockFile));
            else seen.add(blockFileName(blockFile));
            told = sequence;
          }
          return page.length;
        };
        for (const { inode, removed, read: now, lost: isLost } of steps) {
          const id = blockFileOf(inode);
          log.note(blockFileName(id), id, removed);
          if (removed) real.delete(blockFileName(id));
          else real.add(blockFileName(id));
          if (now) read({ isLost });
        }
        while (read() > 0);
        assert.deepEqual(seen, real);
      }),
    );
  });
});

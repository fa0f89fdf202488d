import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import type { InodeId, WriteId } from "../../../src/lib/ids.ts";
import { stagingPath } from "../../../src/lib/reserved-names.ts";
import { ObsoleteObjects } from "../../../src/master/gc/obsolete-objects.ts";
import { ObservedMachine } from "../support/leader-fixture.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";

describe("ObsoleteObjects", () => {
  /** Applies entries 11 to `last`, each of which drops three objects. */
  function upTo(last: number): ObsoleteObjects {
    const obsolete = new ObsoleteObjects(10);
    for (let index = 11; index <= last; index++) {
      const object = { kind: "objectDropped", inode: index as InodeId } as const;
      obsolete.applied(
        [1, 2, 3].map((id) => ({ ...object, writeId: id as WriteId })),
        index,
      );
    }
    return obsolete;
  }

  it("lists each object once, in pages", () => {
    const obsolete = upTo(5010);
    const names: string[] = [];
    for (let after = 10; after < 5010;) {
      const page = obsolete.since(after);
      assert.ok(!page.hasGap && page.blockFiles.length < 6000);
      names.push(...page.blockFiles.map(({ inode, writeId }) => `${inode}.${writeId}`));
      after = page.upTo;
    }
    assert.deepEqual([names.length, new Set(names).size], [15_000, 15_000]);
  });

  it("lists a spilled file when it is replaced, but not when it is written back", () => {
    const machine = ObservedMachine.start();
    const obsolete = new ObsoleteObjects(0);
    let index = 0;
    machine.onApplied = ({ events }) => obsolete.applied(events, ++index);
    const session = machine.openSession();
    const file = machine.write("/f", 50, { session, holders: [machine.worker("w")] });
    const object = { ...file, path: stagingPath(randomUUID(), "cluster") };
    machine.done({ kind: "startStaging", ...object });
    machine.done({ kind: "finishStaging", ...object, fingerprint: "f" });
    machine.settle();
    assert.equal(sourceOf(machine.inode(file.inode))?.writeId, file.writeId);
    assert.deepEqual(obsolete.since(0).blockFiles, []);
    machine.done({ kind: "truncate", inode: file.inode, size: 0 }, session);
    assert.deepEqual(obsolete.since(0).blockFiles, [file]);
  });

  it("reports a gap to a new worker, after a failover, and to a worker that is far behind", () => {
    const obsolete = upTo(40_000);
    for (const after of [undefined, 9, 10]) {
      assert.deepEqual(obsolete.since(after), { blockFiles: [], upTo: 40_000, hasGap: true });
    }
  });
});

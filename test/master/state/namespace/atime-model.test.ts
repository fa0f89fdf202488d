/**
 * Checks access times against a model, with late and batched reports and deleted files.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { timestampAt } from "../../../../src/rpc/inode-rules/relatime.ts";
import type { Timestamp } from "../../../../src/rpc/protocol/namespace.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";

const day = 86_400;
const file = fc.nat(2);
const read = fc.record({
  file,
  isStale: fc.boolean(),
  agoMs: fc.constantFrom(0, 1, 999, 1500, 60_000, day * 1000),
});
const step = fc.oneof(
  fc.record({ kind: fc.constant("read" as const), reads: fc.array(read, { maxLength: 4 }) }),
  fc.record({ kind: fc.constant("read" as const), reads: fc.tuple(read) }),
  fc.record({ kind: fc.constant("change" as const), file }),
  fc.record({
    kind: fc.constant("set" as const),
    file,
    aheadSeconds: fc.constantFrom(-2 * day, -5, 0, 100),
  }),
  fc.record({ kind: fc.constant("pass" as const), seconds: fc.constantFrom(1, 60, day - 1, day) }),
  fc.record({ kind: fc.constant("remove" as const), file }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

/** In milliseconds. */
interface Times {
  readonly inode: InodeId;
  atime: number;
  mtime: number;
  ctime: number;
}

function msOf({ sec, nsec }: Timestamp): number {
  return sec * 1000 + nsec / 1_000_000;
}

class Model {
  readonly driver = new Driver();
  readonly session = this.driver.machine.openSession(2 ** 40);
  readonly files: (Times | undefined)[] = [0, 1, 2].map((name) => {
    const { inode, atime, mtime, ctime } = this.driver.machine.create(`/${String(name)}`);
    return { inode, atime: msOf(atime), mtime: msOf(mtime), ctime: msOf(ctime) };
  });

  apply(step: Step): void {
    const { driver, files } = this;
    const { machine } = driver;
    const nothing = { mode: undefined, uid: undefined, gid: undefined, mtime: undefined };
    switch (step.kind) {
      case "read": {
        const reads = step.reads.map((each) => ({
          file: each.file,
          inode: files[each.file]?.inode ?? (999 as InodeId),
          at: timestampAt(this.#now + 1000 - each.agoMs),
          previous: timestampAt(each.isStale ? 0 : (files[each.file]?.atime ?? 0)),
        }));
        const result = driver.run({ kind: "touchAtimes", reads });
        const moved = reads.filter((each) => this.#isMoved(each));
        assert.equal(result.ok && result.count, moved.length);
        return;
      }
      case "change": {
        const known = files[step.file];
        if (known === undefined) return;
        const { inode } = known;
        const { size } = machine.inode(inode);
        const longer = { kind: "truncate", inode, size: size + 1 } as const;
        // A retry gets a later response but is not executed again.
        const doneMs = this.#now + 1000;
        assert.equal(driver.answer(longer, this.session), "done");
        known.mtime = known.ctime = doneMs;
        return;
      }
      case "set": {
        const known = files[step.file];
        if (known === undefined) return;
        const atime = { sec: machine.wallSeconds + step.aheadSeconds, nsec: 500_000_000 };
        const { inode } = known;
        assert.equal(driver.answer({ kind: "setAttributes", inode, ...nothing, atime }), "done");
        Object.assign(known, { atime: msOf(atime), ctime: this.#now });
        return;
      }
      case "pass":
        machine.wallSeconds += step.seconds;
        return;
      case "remove": {
        const unlink = { kind: "unlink", parent: rootInodeId, name: String(step.file) } as const;
        driver.answer({ ...unlink, held: false });
        machine.done({
          kind: "reapGarbage",
          keys: machine.state.entries("garbage/").map(([key]) => key),
        });
        files[step.file] = undefined;
      }
    }
  }

  get #now(): number {
    return this.driver.machine.wallSeconds * 1000;
  }

  /** A read advances atime unless it may have been set explicitly since the read. */
  #isMoved(options: {
    readonly file: number;
    readonly at: Timestamp;
    readonly previous: Timestamp;
  }): boolean {
    const known = this.files[options.file];
    if (known === undefined) return false;
    const at = msOf(options.at);
    const isDue = known.atime === msOf(options.previous) || known.ctime < at;
    if (at <= known.atime || !isDue) return false;
    known.atime = at;
    return true;
  }

  check(): void {
    for (const known of this.files) {
      if (known === undefined) continue;
      const { atime, mtime, ctime } = this.driver.machine.inode(known.inode);
      const wanted = [known.atime, known.mtime, known.ctime];
      assert.deepEqual([atime, mtime, ctime].map(msOf), wanted);
    }
  }
}

describe("access times", () => {
  it("match a reference model whenever reads are reported [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});

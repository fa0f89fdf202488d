/** Compares lock lists with a model that tracks each owner's lock on each byte. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { SessionId } from "../../../src/lib/ids.ts";
import {
  endless,
  type FileLock,
  isHeld,
  firstConflictingLock,
  withLock,
  withoutRange,
} from "../../../src/rpc/inode-rules/locks.ts";

const byteCount = 12;
const owners = ["p", "q", "r"] as const;

const range = fc
  .tuple(fc.nat(byteCount - 1), fc.nat(byteCount - 1))
  .map(([a, b]) => ({ from: Math.min(a, b), to: Math.max(a, b) + 1 }));
const step = fc.record({
  owner: fc.constantFrom(...owners),
  family: fc.constantFrom("fcntl" as const, "fcntl" as const, "flock" as const),
  range,
  does: fc.constantFrom("read", "write", "unlock"),
});

describe("byte-range locks", () => {
  it("match a per-byte model and merge adjacent ranges of the same type", async () => {
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 40 }), (steps) => {
        let held: readonly FileLock[] = [];
        /** By family and owner: 0 nothing, 1 to read, 2 to write. */
        const model = new Map<string, number[]>();
        for (const { owner, family, range: at, does } of steps) {
          const of = { session: 1 as SessionId, family, owner, process: 1, ...at };
          const lock: FileLock = { ...of, isExclusive: does === "write" };
          const wanted = does === "write" ? 2 : does === "read" ? 1 : 0;
          const own = model.get(`${family} ${owner}`) ?? new Array<number>(byteCount).fill(0);
          const others = [...model].filter(
            ([name]) => name.startsWith(family) && name !== `${family} ${owner}`,
          );
          const bytes = own.map((_, i) => i).slice(at.from, at.to);
          const isFree = bytes.every((i) => others.every(([, of]) => of[i]! + wanted < 3));
          if (does === "unlock") held = withoutRange(lock, held);
          else {
            assert.equal(firstConflictingLock(lock, held) === undefined, isFree);
            assert.equal(
              isHeld(lock, held),
              bytes.every((i) => own[i]! >= wanted),
            );
            if (!isFree) continue;
            held = withLock(lock, held);
            assert.ok(isHeld(lock, held));
          }
          for (const i of bytes) own[i] = wanted;
          model.set(`${family} ${owner}`, own);
        }
        const shown = held.map((each) => {
          const { family, owner, from, to, isExclusive } = each;
          return `${family} ${owner} ${String(isExclusive ? 2 : 1)} ${String(from)}-${String(to)}`;
        });
        assert.deepEqual(shown.sort(), [...model].flatMap(runsOf).sort());
      }),
    );
  });

  it("can extend past the largest file offset", () => {
    const lock = {
      session: 1 as SessionId,
      family: "fcntl",
      process: 1,
      isExclusive: true,
    } as const;
    const held = withLock({ ...lock, owner: "p", from: 5, to: endless }, []);
    const far = { ...lock, owner: "q", from: 2 ** 52, to: 2 ** 52 + 1 };
    assert.equal(firstConflictingLock(far, held)?.owner, "p");
    assert.equal(firstConflictingLock({ ...far, from: 0, to: 5 }, held), undefined);
  });
});

/** Returns the runs of equally locked bytes that the list should contain. */
function runsOf([name, bytes]: readonly [string, readonly number[]]): string[] {
  const runs: string[] = [];
  for (let from = 0, to = 0; from < bytes.length; from = to) {
    while (to < bytes.length && bytes[to] === bytes[from]) to++;
    if (bytes[from] !== 0)
      runs.push(`${name} ${String(bytes[from])} ${String(from)}-${String(to)}`);
  }
  return runs;
}

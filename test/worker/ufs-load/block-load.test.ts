import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { TierFile } from "../../../src/lib/os/guarded-file.ts";
import { Load } from "../../../src/worker/ufs-load/block-load.ts";
import { eventually } from "../../support/eventually.ts";

/**
 * Returns a load that records each write as `position: text`. `first` decides how the first write
 * ends.
 */
function loadInto(writes: string[], first: () => Promise<void>): Load {
  const writev = async (pieces: readonly Uint8Array[], position: number) => {
    const text = Buffer.concat(pieces).toString();
    if (writes.push(`${String(position)}: ${text}`) === 1) await first();
    return { bytesWritten: text.length };
  };
  const write = (bytes: Uint8Array, _offset: number, _length: number, position: number) =>
    writev([bytes], position);
  const load = new Load();
  load.open({ write, writev } as unknown as TierFile, 0);
  return load;
}

describe("a block load", () => {
  it("combines the chunks of one event loop iteration into one write", async () => {
    const writes: string[] = [];
    async function* chunks() {
      for (const text of ["a", "b", "c"]) yield Buffer.from(text);
    }
    await loadInto(writes, nextTurn).fill(chunks());
    assert.deepEqual(writes, ["0: abc"]);
  });

  it("does not put later bytes at the offset of a failed write", async () => {
    const writes: string[] = [];
    let hasAllCome = false;
    const load = loadInto(writes, async () => {
      await eventually("the last chunk", () => hasAllCome);
      throw new Error("the disk is full");
    });
    async function* chunks() {
      yield Buffer.from("first");
      await eventually("the first write", () => writes.length > 0);
      yield Buffer.from("last");
      hasAllCome = true;
    }
    await assert.rejects(load.fill(chunks()), /the disk is full/);
    assert.deepEqual(writes, ["0: first"]);
    assert.equal(load.written, 0, "who follows it gets nothing");
  });
});

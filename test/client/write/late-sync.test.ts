import assert from "node:assert/strict";
import { syncDirtyData } from "../../../src/client/write/late-sync.ts";
import type { Workers } from "../../../src/client/workers.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";

describe("fsync of previously committed data", () => {
  const gone = 70;
  /** The masters first locate this block file on worker 1, which dropped it, then on worker 2. */
  const moved = 50;

  /** The file references more of this block file than the ten bytes its holder has. */
  const cut = 60;
  /** Number of calls during which no worker responds. */
  let awayCalls: number;

  beforeEach(() => {
    awayCalls = 0;
  });

  /**
   * Runs a sync. `told` lists the block files in each successive response from the masters. The
   * worker lacks those numbered `gone` or higher.
   */
  function sync(...told: readonly (readonly number[])[]): Promise<number> {
    let version = 0;
    const holderOf = (writeId: number) => (writeId === moved && version > 1 ? 2 : 1);
    const isAt = (id: number, writeId: number) => (writeId === moved ? id === 2 : writeId < gone);
    const dirtyBlockFiles = async () => {
      const blockFiles = (told[version++] ?? told.at(-1)!).map((writeId) => {
        const holders = new Set([holderOf(writeId) as WorkerId]);
        return [writeId as WriteId, { holders, end: writeId === cut ? 11 : 10 }] as const;
      });
      return { status: { version } as FileStatus, blockFiles: new Map(blockFiles) };
    };
    const connection = (id: number) => ({
      call: async (
        _: unknown,
        of: { blockFiles: readonly { writeId: number }[]; ends: number[] },
      ) => {
        if (awayCalls-- > 0) throw new WeirError("Unavailable", "Cannot connect: refused");
        const failed = of.blockFiles.flatMap(({ writeId }, i) =>
          isAt(id, writeId) && of.ends[i]! <= 10 ? [] : [i],
        );
        return { failed };
      },
    });
    const nothing = async () => [];
    const workers = { live: nothing, refresh: nothing, get: (id: number) => id, connection };
    return syncDirtyData(5 as InodeId, {
      layouts: { dirtyBlockFiles },
      workers: workers as unknown as Workers,
      clock: systemClock,
      operationTimeoutMs: 1000,
    });
  }

  it("tolerates a block file that was dropped after being persisted or compacted", async () => {
    assert.equal(await sync([gone], []), 2);
    assert.equal(await sync([6, gone], [8]), 2);
  });

  it("follows a block file that has moved to another worker", async () => {
    assert.equal(await sync([moved], [moved]), 2);
  });

  it("terminates even if the file's block files keep changing", async () => {
    const told = Array.from({ length: 20 }, (_, round) => [gone + round]);
    await assert.rejects(sync(...told), { code: "Unavailable" });
  });

  it("waits for an unavailable holder until the deadline [slow]", async () => {
    awayCalls = 1;
    assert.equal(await sync([6]), 2);
    awayCalls = Infinity;
    await assert.rejects(sync([6]), { code: "Unavailable" });
  });

  it("fails if a referenced block file is missing or too short", async () => {
    await assert.rejects(sync([cut]), { code: "Unavailable" });
    await assert.rejects(sync([6, gone], [6, gone]), { code: "Unavailable" });
  });
});

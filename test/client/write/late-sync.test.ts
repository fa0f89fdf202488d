import assert from "node:assert/strict";
import { syncKept } from "../../../src/client/write/late-sync.ts";
import type { Workers } from "../../../src/client/workers.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";

describe("fsync of what was written earlier", () => {
  const gone = 70;
  /** It is at worker 1, which has dropped it, when the masters are asked first; and at worker 2 from then on. */
  const moved = 50;

  /** The file needs more of it than the ten bytes that its holder has. */
  const cut = 60;
  /** For so many calls no worker answers. */
  let awayCalls: number;

  beforeEach(() => {
    awayCalls = 0;
  });

  /** `told`: the block files that the masters name, each time they are asked. The worker has none from `gone` on. */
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
    return syncKept(5 as InodeId, {
      ...{ layouts: { dirtyBlockFiles }, workers: workers as unknown as Workers },
      ...{ clock: systemClock, operationTimeoutMs: 1000 },
    });
  }

  it("does not miss a block file that was dropped as the store got it, or as it was put together anew", async () => {
    assert.equal(await sync([gone], []), 2);
    assert.equal(await sync([6, gone], [8]), 2);
  });

  it("asks the worker that a block file has moved to meanwhile", async () => {
    assert.equal(await sync([moved], [moved]), 2);
  });

  it("comes to an end though the file has other block files each time", async () => {
    const told = Array.from({ length: 20 }, (_, round) => [gone + round]);
    await assert.rejects(sync(...told), { code: "Unavailable" });
  });

  it("waits for a holder that is away, until its time is over", async () => {
    awayCalls = 1;
    assert.equal(await sync([6]), 2);
    awayCalls = Infinity;
    await assert.rejects(sync([6]), { code: "Unavailable" });
  });

  it("fails for one that the file still needs, and that is gone or too short", async () => {
    await assert.rejects(sync([cut]), { code: "Unavailable" });
    await assert.rejects(sync([6, gone], [6, gone]), { code: "Unavailable" });
  });
});

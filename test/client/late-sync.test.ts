import assert from "node:assert/strict";
import { syncKept } from "../../src/client/late-sync.ts";
import type { Workers } from "../../src/client/workers.ts";
import type { InodeId, WorkerId, WriteId } from "../../src/lib/ids.ts";
import type { FileStatus } from "../../src/rpc/namespace.ts";

describe("fsync of what was written earlier", () => {
  const gone = 70;
  /** It is at worker 1, which has dropped it, when the masters are asked first; and at worker 2 from then on. */
  const moved = 50;

  /** `told`: the containers that the masters name, each time they are asked. The worker has none from `gone` on. */
  function sync(...told: readonly (readonly number[])[]): Promise<number> {
    let version = 0;
    const keeperOf = (writeId: number) => (writeId === moved && version > 1 ? 2 : 1);
    const isAt = (id: number, writeId: number) => (writeId === moved ? id === 2 : writeId < gone);
    const keptContainers = async () => {
      const containers = told[version++]!.map(
        (writeId) => [writeId as WriteId, new Set([keeperOf(writeId) as WorkerId])] as const,
      );
      return { status: { version } as FileStatus, containers: new Map(containers) };
    };
    const connection = (id: number) => ({
      call: async (_: unknown, of: { containers: readonly { writeId: number }[] }) => ({
        failed: of.containers.flatMap(({ writeId }, place) => (isAt(id, writeId) ? [] : [place])),
      }),
    });
    const workers = { live: async () => [], get: (id: number) => id, connection };
    return syncKept(5 as InodeId, {
      ...{ layouts: { keptContainers }, workers: workers as unknown as Workers },
      operationTimeoutMs: 1000,
    });
  }

  it("does not miss a container that was dropped as the store got it, or as it was put together anew", async () => {
    assert.equal(await sync([gone], []), 2);
    assert.equal(await sync([6, gone], [8]), 2);
  });

  it("asks the worker that a container has moved to meanwhile", async () => {
    assert.equal(await sync([moved], [moved]), 2);
  });

  it("comes to an end though the file has other containers each time", async () => {
    const told = Array.from({ length: 20 }, (_, round) => [gone + round]);
    await assert.rejects(sync(...told), { code: "Unavailable" });
  });

  it("fails for one that the file still needs", async () => {
    await assert.rejects(sync([6, gone], [6, gone]), { code: "Unavailable" });
  });
});

import assert from "node:assert/strict";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Pins } from "../../../src/worker/eviction/pins.ts";
import { blockFileOf, openStore, temporaryDirectory, twoTiers, until, write } from "../tools.ts";

describe("pins", () => {
  it("are fetched per file, and move each replica to its pinned tier", async () => {
    const root = await temporaryDirectory();
    const { blockStore, writers } = await openStore(twoTiers(root.path, [2 ** 24, 2 ** 24]));
    const ending = new AbortController();
    const files = [blockFileOf(1, 100), blockFileOf(1, 200), blockFileOf(2)];
    for (const id of files) await write(writers, id, Buffer.alloc(1000, "x"));
    const asked: InodeId[][] = [];
    const ask = async (inodes: readonly InodeId[]) => {
      asked.push([...inodes]);
      return new Map([[1 as InodeId, "HDD" as const]]);
    };
    const watching = new Pins({ blockStore, ask, logger: silentLogger }).watch(ending.signal);
    const media = () => files.map((id) => blockStore.peek(id)!.directory.medium);
    await until(() => media().filter((each) => each === "HDD").length === 2, "copies to be moved");
    assert.deepEqual(media(), ["HDD", "HDD", "SSD"]);
    assert.deepEqual(asked, [[], [1, 2]], "is there any pin, and which of these files have one");
    ending.abort();
    await watching;
    await blockStore.close();
    await root.remove();
  });
});

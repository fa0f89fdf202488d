import assert from "node:assert/strict";
import { dropBlockFiles } from "../../../src/worker/tasks/cache-tasks.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { blockFileOf, openStore } from "../tools.ts";

describe("dropBlockFiles", () => {
  it("keeps unclaimed data, although the leader takes it for an orphan", () =>
    withTempDir(async (root) => {
      const { blockStore } = await openStore([
        { medium: "SSD", directories: [root], quotaBytes: 1 << 24 },
      ]);
      const blockFiles = [blockFileOf(1), blockFileOf(2)];
      for (const id of blockFiles) await blockStore.put(id, Buffer.from("data"), { loaded: false });
      blockStore.tracked.unclaimed.set(blockStore.peek(blockFiles[0]!)!, "reported");
      await dropBlockFiles(
        { kind: "dropBlockFiles", taskId: 1, blockFiles, includesDirty: true },
        blockStore,
      );
      assert.deepEqual(
        blockFiles.map((id) => blockStore.peek(id)?.dirty),
        [true, undefined],
      );
      await blockStore.settle();
    }));
});

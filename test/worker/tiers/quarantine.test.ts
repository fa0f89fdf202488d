import assert from "node:assert/strict";
import { readdir, rm, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { workerDiskProblems } from "../../../src/master/problems/worker-disks.ts";
import { watchFreeSpace } from "../../../src/worker/storage/tiers.ts";
import { openStore, temporaryDirectory, until } from "../tools.ts";

describe("a tier's quarantine", () => {
  it("is reported until it is empty, and cut to 1 GiB after a week", async () => {
    const root = await temporaryDirectory();
    const { blockStore } = await openStore([
      { medium: "SSD", directories: [root.path], quotaBytes: 2 ** 26 },
    ]);
    const path = join(root.path, "quarantine");
    const problems = () =>
      workerDiskProblems({ id: 1 as WorkerId, address: "host:1" }, blockStore.diskTrouble);
    const stop = new AbortController();
    try {
      for (const name of ["a", "b", "c"]) {
        await writeFile(join(path, name), "");
        await truncate(join(path, name), 2 ** 29);
      }
      void watchFreeSpace({ tiers: blockStore.tiers, clock: systemClock }, stop.signal);
      await until(() => problems()[0]?.kind === "quarantinedData", "the report");
      stop.abort();
      const { quarantine } = blockStore.tiers[0]!.directories[0]!;
      const checkAfter = (days: number) => quarantine.check(Date.now() + days * 86_400_000);
      await checkAfter(6);
      assert.equal((await readdir(path)).length, 3);
      await checkAfter(8);
      assert.deepEqual(await readdir(path), ["b", "c"]);
      await rm(path, { recursive: true });
      await checkAfter(8);
      assert.deepEqual(problems(), []);
    } finally {
      stop.abort();
      await blockStore.close();
      await root.remove();
    }
  });
});

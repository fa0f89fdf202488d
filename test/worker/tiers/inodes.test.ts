import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { statfsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Balancer } from "../../../src/worker/maintenance/balancer.ts";
import { refreshFreeSpace } from "../../../src/worker/storage/tiers.ts";
import { blockFileOf, openStore, temporaryDirectory, write } from "../tools.ts";

describe("a tier's disk without free inodes [needs: root]", function () {
  this.timeout(60_000);
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let store: Awaited<ReturnType<typeof openStore>>;
  const pathOf = (name: string) => join(root.path, name);
  const tierOn = (medium: "SSD" | "HDD", ...names: string[]) => ({
    medium,
    directories: names.map(pathOf),
    quotaBytes: 2 ** 26,
  });
  const put = (inode: number) => write(store.writers, blockFileOf(inode), Buffer.alloc(1000));
  const find = (inode: number) => store.blockStore.peek(blockFileOf(inode));
  const exhaust = () => {
    for (let i = statfsSync(pathOf("small")).ffree; i > 0; i--)
      writeFileSync(pathOf(`small/${i}`), "");
  };
  /** Writes as a client does, which retries while the worker frees space. */
  const putWithRetries = async (inode: number, knowsPins = () => true) => {
    const balancer = new Balancer({
      ...store,
      clock: systemClock,
      logger: silentLogger,
      knowsPins,
    });
    for (let attempts = 1; ; attempts++) {
      try {
        await put(inode);
        return;
      } catch (error) {
        if (attempts === 50) throw error;
        await balancer.round(new AbortController().signal);
      }
    }
  };

  beforeEach(async () => {
    root = await temporaryDirectory();
    execFileSync("mount", [
      "-t",
      "tmpfs",
      "-o",
      "X-mount.mkdir,nr_inodes=80",
      "t",
      pathOf("small"),
    ]);
  });
  afterEach(async () => {
    await store.blockStore.close();
    execFileSync("umount", ["-l", pathOf("small")]);
    await root.remove();
  });

  for (const isPinned of [false, true]) {
    it(`evicts ${isPinned ? "pinned" : "cached"} files for new ones, but no dirty file`, async () => {
      store = await openStore([tierOn("SSD", "small")]);
      await put(1);
      for (let inode = 2; inode <= 100; inode++) {
        if (isPinned) store.blockStore.space.pinned.set(blockFileOf(inode).inode, undefined);
        await putWithRetries(inode);
        await store.blockStore.release(blockFileOf(inode)).catch(() => undefined);
      }
      assert.ok(find(1)?.dirty);
      assert.ok(store.blockStore.count > 10, "most of the cache stays");
    });
  }

  it("evicts for new files before a restarted worker knows its pins", async () => {
    store = await openStore([tierOn("SSD", "small")]);
    for (let inode = 1; inode <= 100; inode++) {
      await putWithRetries(inode, () => false);
      await store.blockStore.release(blockFileOf(inode)).catch(() => undefined);
    }
    assert.deepEqual([find(1), find(100)?.bytes], [undefined, 1000]);
  });

  it("leaves new files to a slower tier", async () => {
    store = await openStore([tierOn("SSD", "small"), tierOn("HDD", "large")]);
    exhaust();
    await putWithRetries(1);
    assert.equal(find(1)?.tier.medium, "HDD");
  });

  it("is reported as full after a restart, and leaves new files to another disk", async () => {
    const tiers = [tierOn("SSD", "small", "large")];
    await (await openStore(tiers)).blockStore.close();
    exhaust();
    store = await openStore(tiers);
    await refreshFreeSpace(store.blockStore.tiers);
    assert.deepEqual(store.blockStore.diskTrouble?.full, [pathOf("small")]);
    for (const inode of [1, 2, 3]) await put(inode);
  });
});

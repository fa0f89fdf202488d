/** Fills the cache of a cluster with small files. */
import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { WeirClient } from "../../../src/client/client.ts";
import { eventually } from "../../support/eventually.ts";

/** Mounts `/cached` with `count` files and loads them. Pins `pinnedCount` of them. */
export async function cacheFiles(
  client: WeirClient,
  directory: string,
  { count, pinnedCount }: { count: number; pinnedCount: number },
): Promise<void> {
  const store = join(directory, "cached");
  for (let i = 0; i < count; i++) {
    const parent = join(store, i < pinnedCount ? "pinned" : "other", `${Math.floor(i / 1000)}`);
    if (i % 1000 === 0 || i === pinnedCount) mkdirSync(parent, { recursive: true });
    writeFileSync(join(parent, `${i}`), "data");
    // Let the client renew its session.
    if (i % 500 === 0) await nextTurn();
  }
  await client.mounts.add("/cached", `file://${store}`);
  const { id } = await client.treeOps.startDataJob("/cached", {
    what: "load",
    pattern: undefined,
    bytesPerSecond: undefined,
  });
  const isDone = async () => (await client.treeOps.get(id)).state !== "running";
  await eventually("the load to end", isDone, 60_000 + 10 * count);
  assert.equal((await client.treeOps.get(id)).done, count);
  await client.policies.set("/cached/pinned", { pin: {} });
  const pinnedBytes = async () => (await client.inodes.statFs()).cache?.pinnedBytes;
  await eventually("the pin", async () => (await pinnedBytes()) === 4 * pinnedCount, 120_000);
}

/** A test that every writable remote UFS must pass when a real cluster mounts it. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { openUfs } from "../../src/ufs/open.ts";
import { eventually } from "../support/eventually.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { put, readWhole } from "./ufs.ts";

/** `target` returns the address and the options of an empty UFS. */
export function describeMountContract(
  target: () => { uri: string; options: Record<string, string> },
): void {
  it("is read and written by a cluster, which sees no conflict in its own renames", async () => {
    const { uri, options } = target();
    const directory = await mkdtemp(join(tmpdir(), "weir-mount-"));
    const ufs = await openUfs({ uri, options, readOnly: false });
    const cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 60_000,
    });
    try {
      const client = await WeirClient.connect({
        config: cluster.config,
        logger: silentLogger,
        name: "test",
      });
      const writtenBack = () =>
        eventually("write-back to finish", async () =>
          (await client.mounts.all()).every(({ pendingOps }) => pendingOps === 0),
        );
      try {
        await put(ufs, "in/old", "from outside");
        await client.mounts.add("/m", uri, { options });
        await client.writeFile("/m/new", Buffer.from("first"), { writeType: "CACHE_THROUGH" });
        assert.equal(String(await readWhole(ufs, "new")), "first");
        await client.mkdir("/m/d");
        await client.rename("/m/new", "/m/d/moved");
        await client.rename("/m/in/old", "/m/d/old");
        await client.rename("/m/d", "/m/e");
        await writtenBack();
        assert.equal(await text(client.readFile("/m/e/old")), "from outside");
        await client.writeFile("/m/e/moved", Buffer.from("second"), { writeType: "CACHE_THROUGH" });
        await client.rename("/m/e/moved", "/m/e/old");
        await writtenBack();
        assert.equal(String(await readWhole(ufs, "e/old")), "second");
        assert.equal((await ufs.list("e", { limit: 9 })).entries.length, 1);
        assert.deepEqual(await client.writeback.conflicts(), []);
      } finally {
        await client.close();
      }
    } finally {
      await Promise.all([ufs.close(), cluster.close()]);
      await rm(directory, { recursive: true, force: true });
    }
  });
}

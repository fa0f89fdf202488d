/** Tests the precedence of path policies over a client's read and write types. */
import assert from "node:assert/strict";
import { createInodeClient } from "../../src/client/wiring.ts";
import { Layouts } from "../../src/client/read/layouts.ts";
import { MetadataCache } from "../../src/client/metadata/cache.ts";
import { Session } from "../../src/client/session/session.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { type InodeId, rootInodeId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import type { FileLayout } from "../../src/rpc/protocol/types/layouts.ts";
import { noPolicy, type ReadType } from "../../src/rpc/protocol/path-policy.ts";
import { MemoryBlocks } from "../support/fakes/memory-blocks.ts";
import { blockSizeBytes } from "../master/state/machine-fixture.ts";
import { layoutInStore } from "./reader-of.ts";
import { StateMaster } from "./state-master.ts";

const file = layoutInStore({ size: 10, blockSizeBytes: 100, fingerprint: "one" });

/** Returns the caching mode that a reader requests from workers under the given policy. */
async function replicasOf(readType: ReadType, told: Partial<FileLayout>): Promise<string> {
  const answer = { appliedIndex: 1, layout: { ...file, ...told } };
  const layouts = new Layouts({
    masters: { call: () => Promise.resolve(answer) } as unknown as MasterConnection,
    clock: systemClock,
    cache: new MetadataCache(systemClock),
    operationTimeoutMs: 1000,
    recoveryWaitMs: 1000,
    readType,
  });
  const { cache, promote } = await layouts.fetch(1 as InodeId, 0);
  return cache === false ? "none" : promote === true ? "promoted" : "kept";
}

describe("The read type of a client", () => {
  it("applies if no policy sets one", async () => {
    assert.equal(await replicasOf("CACHE", {}), "kept");
    assert.equal(await replicasOf("NO_CACHE", {}), "none");
    assert.equal(await replicasOf("CACHE_PROMOTE", {}), "promoted");
  });

  it("is overridden by a policy", async () => {
    for (const own of ["CACHE", "NO_CACHE", "CACHE_PROMOTE"] as const) {
      assert.equal(await replicasOf(own, { cache: true }), "kept");
      assert.equal(await replicasOf(own, { cache: false }), "none");
      assert.equal(await replicasOf(own, { promote: true }), "promoted");
    }
  });
});

describe("The write type of a client", () => {
  it("is overridden by a policy and by a per-file option", async () => {
    const config = loadConfig({ flags: { "client.writeType": "THROUGH" } });
    const master = await StateMaster.start();
    const common = { clock: systemClock, logger: silentLogger };
    const address = { host: "127.0.0.1", port: master.port };
    const masters = new MasterConnection({ ...common, masters: [address] });
    const session = new Session({ ...common, masters, clientName: "", operationTimeoutMs: 5000 });
    const cache = new MetadataCache(systemClock);
    const blocks = new MemoryBlocks(blockSizeBytes);
    const client = createInodeClient({
      caller: "superuser",
      ...common,
      masters,
      session,
      cache,
      blocks,
      config,
    });
    try {
      const own = { mode: 0o644, uid: 0, gid: 0 };
      const { inode: scratch } = await client.mkdir(rootInodeId, "scratch", own);
      const policy = { ...noPolicy, writeType: "MUST_CACHE" as const };
      master.machine.done({ kind: "setPathPolicy", inode: scratch, policy });
      const typeOf = async (directory: InodeId, name: string) =>
        (await client.makeNode(directory, name, { ...own, kind: "file" })).writeType;
      assert.equal(await typeOf(rootInodeId, "a"), "THROUGH");
      assert.equal(await typeOf(scratch, "b"), "MUST_CACHE");
      const asked = { ...own, exclusive: true, writeType: "CACHE_THROUGH" as const };
      const handle = await client.create(scratch, "c", asked);
      assert.equal(handle.status.writeType, "CACHE_THROUGH");
    } finally {
      await client.close();
      await session.close();
      masters.close();
      await master.stop();
    }
  });
});

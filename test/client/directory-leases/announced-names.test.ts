import assert from "node:assert/strict";
import { maxSharedWaitMs } from "../../../src/client/directory-leases/announced-names.ts";
import { LeaseHolder } from "../../../src/client/directory-leases/holder.ts";
import type { InodeClient } from "../../../src/client/inode-client.ts";
import { createInodeClient } from "../../../src/client/wiring.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { Session } from "../../../src/client/session/session.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { positionOf, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import type { LeaseGrant } from "../../../src/rpc/protocol/directory-leases.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { statusOfFile } from "../../fuse/status.ts";
import { MemoryBlocks } from "../../support/fakes/memory-blocks.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

describe("a lookup while a hint resolves top/d/f", () => {
  const directoryOf = (id: number): FileStatus => ({ ...statusOfFile(id), kind: "directory" });
  const [top, d, f] = [directoryOf(2), directoryOf(3), statusOfFile(4)];
  const own = { lease: top.inode, freshForMs: 60_000 };
  const cover = { own, parentStatus: d, parentLink: { parent: top.inode, name: "d", cover: own } };
  const lookup = { appliedIndex: 10, name: "f", status: f, cover: { ...cover, renewed: [] } };
  let clock: ManualClock;
  let leaseHolder: LeaseHolder;
  let client: InodeClient;
  let hint: { resolve: (response: object) => void; reject: (error: Error) => void };
  /** The names that were looked up on the masters. */
  let asked: string[];

  beforeEach(async () => {
    [clock, asked] = [new ManualClock(), []];
    const call = async (method: unknown, { name }: { name: string }) => {
      if (method === masterApi.resolveFiles)
        return new Promise((resolve, reject) => (hint = { resolve, reject }));
      if (method === masterApi.openSession) return { session: 1, timeoutMs: 60_000 };
      assert.equal(method, masterApi.lookup);
      asked.push(name);
      return { appliedIndex: 10, status: name === "d" ? d : f };
    };
    const masters = { call } as unknown as MasterConnection;
    const cache = new MetadataCache(clock);
    const shared = { masters, cache, clock, logger: silentLogger };
    const session = new Session({ ...shared, clientName: "test", operationTimeoutMs: 10_000 });
    leaseHolder = new LeaseHolder({ ...shared, session, capacity: 100 });
    leaseHolder.onLive(true);
    leaseHolder.onConfirmed(clock.monotonicMs());
    const lease = { directory: top.inode, id: positionOf(5, 0), index: 5, mode: "shared" };
    leaseHolder.table.onGrant(lease as LeaseGrant, clock.monotonicMs());
    cache.putName(rootInodeId, "top", top.inode, cache.mark());
    const rest = { blocks: new MemoryBlocks(1000), config: loadConfig({ environment: {} }) };
    client = createInodeClient({ ...shared, ...rest, session, leaseHolder, caller: "superuser" });
    client.announce(rootInodeId, ["top/d/f"]).catch(() => undefined);
    await turn();
  });

  const walk = async () => client.lookup((await client.lookup(top.inode, "d")).inode, "f");

  for (const [title, end, expected] of [
    ["uses its result", () => hint.resolve({ outcomes: [], layouts: [], lookups: [lookup] }), []],
    ["asks the masters if it fails", () => hint.reject(new WeirError("Busy", "")), ["d", "f"]],
    ["waits only once if it hangs", () => clock.advance(maxSharedWaitMs), ["d", "f"]],
  ] as const) {
    it(title, async () => {
      const found = walk();
      await turn();
      assert.equal(asked.length, 0);
      end();
      assert.equal((await found).inode, f.inode);
      assert.deepEqual(asked, expected);
    });
  }

  it("waits only once if several hints hang", async () => {
    client.announce(top.inode, ["e/f"]).catch(() => undefined);
    const found = walk().then(() => client.lookup(top.inode, "e"));
    await turn();
    clock.advance(maxSharedWaitMs);
    await turn();
    assert.deepEqual(asked, ["d", "f", "e"]);
    await found;
  });

  it("does not wait for a directory with many announced files", async () => {
    const paths = Array.from({ length: 16 }, (_, file) => `top/train/${file}`);
    client.announce(rootInodeId, paths).catch(() => undefined);
    const found = client.lookup(top.inode, "train");
    await turn();
    assert.deepEqual(asked, ["train"]);
    await found;
  });

  it("does not wait for another name, directory or user", async () => {
    const stranger = { uid: 7, gid: 7, groups: [] };
    assert.equal(leaseHolder.announced.join(stranger, { parent: top.inode, name: "d" }), undefined);
    await client.lookup(top.inode, "e");
    await client.lookup(rootInodeId, "d");
    assert.deepEqual(asked, ["e", "d"]);
  });
});

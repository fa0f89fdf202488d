/** Tests that time in flight counts towards the age of a cached response. */
import assert from "node:assert/strict";
import type { InodeClient } from "../../../src/client/inode-client.ts";
import { createInodeClient } from "../../../src/client/wiring.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { Session } from "../../../src/client/session/session.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, positionOf, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { MemoryBlocks } from "../../support/fakes/memory-blocks.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const inodes = [21, 22, 23] as InodeId[];
const statusOf = (inode: InodeId) =>
  ({ inode, kind: "file", size: 0, version: 1, nlink: 1 }) as FileStatus;

describe("a cached response", () => {
  let clock: ManualClock;
  let cache: MetadataCache;
  let client: InodeClient;
  /** Latency of every response. */
  let inFlightMs: number;
  /** Number of responses to drop before a command succeeds. */
  let lost: number;
  let index: number;

  beforeEach(() => {
    clock = new ManualClock();
    cache = new MetadataCache(clock);
    inFlightMs = lost = 0;
    index = 5;
    const call = async (method: unknown) => {
      clock.advance(inFlightMs);
      const status = statusOf(inodes[0]!);
      if (method === masterApi.list) {
        const entries = inodes.map((inode) => ({ name: `f${inode}`, status: statusOf(inode) }));
        return { appliedIndex: index, more: false, entries };
      }
      if (method === masterApi.layout) {
        return { appliedIndex: index, layout: { status, blockSizeBytes: 1000, segments: [] } };
      }
      if (method === masterApi.openSession) return { session: 1, timeoutMs: 60_000 };
      if (method !== masterApi.mutate) return { appliedIndex: index, status };
      if (lost-- > 0) throw new WeirError("Unavailable", "Cannot say", { outcome: "unknown" });
      return { position: positionOf(++index, 0), results: [{ ok: true, status }] };
    };
    const masters = { call } as unknown as MasterConnection;
    const shared = { masters, clock, logger: silentLogger };
    client = createInodeClient({
      caller: "superuser",
      ...shared,
      cache,
      blocks: new MemoryBlocks(1000),
      config: loadConfig({ environment: {} }),
      session: new Session({ ...shared, clientName: "test", operationTimeoutMs: 10_000 }),
    });
  });

  async function listed(): Promise<void> {
    for await (const { name } of client.list(rootInodeId)) assert.match(name, /^f2/);
  }

  it("does not resolve a name to a file known to be unlinked, even before the feed reports it", async () => {
    await client.lookup(rootInodeId, "f21");
    cache.putStatus(
      { ...statusOf(inodes[0]!), nlink: 0 },
      { index, requestedAtMs: clock.monotonicMs() },
    );
    assert.equal((await client.lookup(rootInodeId, "f21")).nlink, 1);
  });

  const questions: Readonly<Record<string, () => Promise<unknown>>> = {
    "a status": () => client.getStatus(inodes[0]!),
    "a name": () => client.lookup(rootInodeId, "f21"),
    "a listing": () => listed(),
    "a layout": () => client.layouts.fetch(inodes[0]!, 0),
    "a command": () => client.setAttributes(inodes[0]!, { mode: 0o600 }),
  };
  for (const [what, ask] of Object.entries(questions)) {
    it(`ages from the time of the request: ${what}`, async () => {
      await questions["a command"]!();
      for (const [ms, known] of [
        [999, true],
        [1000, false],
      ] as const) {
        clock.advance(10_000);
        inFlightMs = ms;
        await ask();
        assert.equal(cache.status(inodes[0]!) !== undefined, known, `${ms} ms`);
      }
    });
  }

  it("ages from the first attempt of a retried command", async () => {
    await questions["a command"]!();
    clock.advance(10_000);
    [inFlightMs, lost] = [600, 1];
    await questions["a command"]!();
    assert.equal(cache.status(inodes[0]!), undefined);
  });

  it("ages from the request even for listing entries that are consumed late", async () => {
    let taken = 0;
    for await (const { status } of client.list(rootInodeId)) {
      assert.equal(cache.status(status.inode) !== undefined, taken === 0);
      if (taken++ === 0) clock.advance(1000);
    }
    assert.equal(taken, 3);
  });
});

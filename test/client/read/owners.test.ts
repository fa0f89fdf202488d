import assert from "node:assert/strict";
import { hostname } from "node:os";
import { stripeBytes } from "../../../src/blocks/pages.ts";
import type { BlockClient, BlockRead } from "../../../src/blocks/types.ts";
import { candidatesOf } from "../../../src/client/inodes/file-host.ts";
import { Owners, type OwnersOptions } from "../../../src/client/read/owners.ts";
import type { ReadSources } from "../../../src/client/files/file-reader.ts";
import { withTokenRenewal } from "../../../src/client/token-renewal.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { Placement } from "../../../src/rpc/placement.ts";
import type { BlockToken } from "../../../src/security/block-tokens.ts";
import { workerInfoOf } from "../../worker/peers-of.ts";
import { collect, never } from "../../worker/tools.ts";
import { layoutInStore, readerOf } from "../reader-of.ts";

const all = Array.from({ length: 20 }, (_, i) => (i + 1) as WorkerId);
const size = 8 * stripeBytes;
const layout = layoutInStore({ size, blockSizeBytes: size, fingerprint: "f" });

describe("a read of data that is in the UFS", () => {
  /** Reads a byte of each given stripe, and returns the workers that were allowed to load it. */
  async function loadersOf(stripes: number[], serve: (request: BlockRead) => Promise<void>) {
    const [loaders, tested]: [WorkerId[], WorkerId[]] = [[], []];
    const blocks = {
      async *read(worker: WorkerId, request: BlockRead) {
        if (request.ufs !== undefined) loaders.push(worker);
        await serve(request);
        if (request.ufs === undefined) throw new WeirError("NotFound", "Cannot read: no replica");
        yield Buffer.alloc(request.length);
      },
    };
    const prove = async (id: WorkerId) => void tested.push(id);
    const sharing = { prove, isProven: () => false, proven: [] };
    const reader = readerOf(layout, blocks, all, { local: { opened: () => undefined, sharing } });
    for (const stripe of stripes) await reader.readInto(Buffer.alloc(1), stripe * stripeBytes);
    reader.close();
    return { loaders, tested };
  }

  it("goes to each stripe's owner, and tests no other worker for co-location", async () => {
    const { loaders, tested } = await loadersOf([0, 2, 4, 6], () => Promise.resolve());
    assert.equal(loaders.length, 4);
    assert.ok(new Set(loaders).size > 1);
    assert.deepEqual(tested, loaders);
  });

  it("is hedged only with a probe, so that a slow fetch is not repeated", async () => {
    let release: () => void;
    const hedged = new Promise<void>((resolve) => (release = resolve));
    const { loaders } = await loadersOf([0], async ({ ufs }) => (ufs ? hedged : release()));
    assert.equal(loaders.length, 1);
  });

  it("goes to one stand-in if the owner fails", async () => {
    let requests = 0;
    const { loaders } = await loadersOf([0], async () => {
      if (requests++ === 0) throw new WeirError("Unavailable", "The worker is down");
    });
    assert.equal(new Set(loaders).size, 2);
  });
});

describe("a client among workers that are addressed by name", () => {
  function clientOn(machine: string | undefined) {
    const infos = all.map((id) =>
      workerInfoOf(id, { host: id === 3 ? hostname() : `node-${id}`, address: `w${id}.example:1` }),
    );
    const workers = {
      liveNow: () => infos,
      liveForWrite: () => Promise.resolve(infos),
      isAvoided: () => false,
      get: (id: WorkerId) => infos[id - 1],
      placement: new Placement(infos),
    };
    const sharing = { isProven: () => false, proven: [] };
    const replicas = { isDown: () => false, avoids: () => false };
    const owners = new Owners({ workers, sharing, replicas, machine } as unknown as OwnersOptions);
    return { workers, owners };
  }

  for (const [machine, own] of [
    [undefined, 3],
    ["node-7", 7],
  ] as const) {
    const name = machine === undefined ? "host name" : "client.machine";
    it(`knows its machine's worker by its ${name}, and tests no other for a write`, async () => {
      const parts = clientOn(machine);
      const stripe = { inode: layout.status.inode, offset: 0, blockSizeBytes: size };
      const near = parts.owners.local(stripe).filter((id) => parts.owners.isNear(id));
      assert.deepEqual(near, [own]);
      const tested: WorkerId[] = [];
      const sharing = { prove: async (id: WorkerId) => void tested.push(id) };
      await candidatesOf({ ...parts, sharing } as unknown as ReadSources);
      assert.deepEqual(tested, [own]);
    });
  }
});

describe("an expired block token", () => {
  for (const [skewMs, refusals] of [
    [0, 0],
    [10_000, 0],
    [-10_000, 1],
  ] as const) {
    it(`is renewed once, after ${refusals} refusals, if the clock is off by ${skewMs} ms`, async () => {
      const nowMs = 5000;
      const counts = { refusals: 0, renewals: 0 };
      const tokenAt = (issuedAtMs: number) =>
        ({ issuedAtMs, expiresAtMs: issuedAtMs + 1000, signature: `${issuedAtMs}` }) as BlockToken;
      const worker = {
        async *read(_: WorkerId, { token }: BlockRead) {
          if (token!.expiresAtMs <= nowMs) {
            counts.refusals++;
            throw new WeirError("Unauthenticated", "Cannot accept the block token");
          }
          yield Buffer.alloc(1);
        },
      } as unknown as BlockClient;
      const renew = async () => {
        counts.renewals++;
        return { token: tokenAt(nowMs) };
      };
      const client = withTokenRenewal(worker, renew, { wallMs: () => nowMs + skewMs });
      for (const id of all) {
        await collect(client.read(id, { token: tokenAt(0) } as BlockRead, { signal: never }));
      }
      assert.deepEqual(counts, { refusals, renewals: 1 });
    });
  }
});

import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  type Layout,
  type LayoutSegment,
  readLayout,
} from "../../../src/blocks/read/layout-reader.ts";
import { chooseRoutes } from "../../../src/client/read/routes.ts";
import { clusterView } from "../../client/cluster-view.ts";
import { collect, never } from "../../worker/tools.ts";
import type { BlockClient } from "../../../src/blocks/types.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { InodeId, MountId, WorkerId, WriteId } from "../../../src/lib/ids.ts";

const blockSizeBytes = 100;
const writeId = 9 as WriteId;
const w = (id: number): WorkerId => id as WorkerId;
const content = Buffer.from(Array.from({ length: 1000 }, (_, i) => (i * 7) % 251));

/** Fakes workers that hold every block. Those in `broken` fail after the given byte count. */
function fakeClient(
  broken: Record<number, number>,
  code: "Unavailable" | "Corrupt" | "PermissionDenied" = "Unavailable",
) {
  const asked: { worker: WorkerId; offset: number; ufs: boolean }[] = [];
  const client: BlockClient = {
    async *read(worker, request) {
      asked.push({ worker, offset: request.offset, ufs: request.ufs !== undefined });
      const from = request.blockIndex * blockSizeBytes + request.offset;
      const good = Math.min(request.length, broken[worker] ?? Number.POSITIVE_INFINITY);
      if (good > 0) yield content.subarray(from, from + good);
      if (good < request.length) throw new WeirError(code, `worker ${worker} broke`);
    },
    openBlockFile: () => Promise.reject(new Error("not used")),
    close: () => Promise.resolve(),
  };
  return { client, asked };
}

function layoutOf(size: number, locations: WorkerId[], holes: number[], ufs = false): Layout {
  const segments: LayoutSegment[] = [];
  for (let index = 0; index * blockSizeBytes < size; index++) {
    const fileOffset = index * blockSizeBytes;
    const length = Math.min(blockSizeBytes, size - fileOffset);
    const block = { writeId, blockIndex: index, offset: 0, length };
    const hole = holes.includes(index);
    segments.push({ fileOffset, length, block: hole ? undefined : block, locations });
  }
  return {
    status: { inode: 3 as InodeId, size },
    blockSizeBytes,
    segments,
    ...(ufs ? { ufs: { mountId: 1 as MountId, path: "a", fingerprint: "f", writeId } } : {}),
  };
}

async function read(
  layout: Layout,
  range: { offset: number; length: number },
  client: BlockClient,
  rank?: WorkerId[],
  near: WorkerId[] = [],
): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  const signal = new AbortController().signal;
  const { status, blockSizeBytes, segments } = layout;
  const stripe = { inode: status.inode, offset: 0, blockSizeBytes };
  const holders = segments[0]?.locations ?? [];
  const routes =
    rank && chooseRoutes({ kind: "stream", holders, stripe }, clusterView({ rank, near }));
  for await (const part of readLayout(layout, range, {
    client,
    signal,
    ...(routes && { routes }),
  })) {
    parts.push(Buffer.from(part));
  }
  return Buffer.concat(parts);
}

describe("the layout reader", () => {
  it("returns exactly the requested range, with zeros for holes, up to the end of the file", async () => {
    await fc.assert(
      fc.property(
        fc.nat(900),
        fc.nat(1000),
        fc.nat(1000),
        fc.array(fc.nat(9)),
        async (size, offset, length, holes) => {
          const expected = Buffer.from(content.subarray(0, size));
          for (const index of holes) {
            expected.fill(0, Math.min(size, index * 100), Math.min(size, index * 100 + 100));
          }
          const { client } = fakeClient({});
          const got = await read(layoutOf(size, [w(1)], holes), { offset, length }, client);
          assert.ok(got.equals(expected.subarray(offset, offset + length)));
        },
      ),
      { numRuns: 200 },
    );
  });

  it("resumes on the next replica at the offset of the failure", async () => {
    const { client, asked } = fakeClient({ 1: 30 });
    const layout = layoutOf(100, [w(1), w(2)], []);
    assert.ok(
      (await read(layout, { offset: 10, length: 80 }, client)).equals(content.subarray(10, 90)),
    );
    assert.deepEqual(
      asked.map(({ worker, offset }) => [worker, offset]),
      [
        [1, 10],
        [2, 40],
      ],
    );
  });

  it("combines the intact parts of replicas that are corrupt in different places", async () => {
    const damaged = new Map([
      [w(1), [20, 70]],
      [w(2), [50]],
    ]);
    const client: BlockClient = {
      ...fakeClient({}).client,
      async *read(worker, { offset, length }) {
        const end = offset + length;
        const bad = damaged.get(worker)!.find((at) => at >= offset && at < end);
        yield content.subarray(offset, bad ?? end);
        if (bad !== undefined) throw new WeirError("Corrupt", `byte ${bad} is wrong`);
      },
    };
    const range = { offset: 0, length: 100 };
    const layout = layoutOf(100, [w(1), w(2)], []);
    assert.ok((await read(layout, range, client)).equals(content.subarray(0, 100)));
    damaged.set(w(2), [70]);
    await assert.rejects(read(layout, range, client), (error) => hasCode(error, "Corrupt"));
  });

  it("reads from the UFS through any worker when no replica is left", async () => {
    const { client, asked } = fakeClient({ 1: 0 });
    const layout = layoutOf(250, [w(1)], [], true);
    assert.ok(
      (await read(layout, { offset: 0, length: 250 }, client, [w(1), w(7)])).equals(
        content.subarray(0, 250),
      ),
    );
    assert.ok(asked.some(({ worker, ufs }) => worker === w(7) && ufs));
  });

  it("asks a holder on its own machine before the owner of data that is in the UFS", async () => {
    const askedWith = async (holders: number[], near: number[], broken = {}) => {
      const { client, asked } = fakeClient(broken);
      const layout = layoutOf(100, holders.map(w), [], true);
      await read(layout, { offset: 0, length: 100 }, client, [w(7)], near.map(w));
      return asked.map(({ worker, ufs }) => `${worker}${ufs ? " may load" : ""}`);
    };
    assert.deepEqual(await askedWith([1, 2], [2]), ["2"]);
    assert.deepEqual(await askedWith([1, 2], [2], { 2: 0 }), ["2", "7 may load"]);
    assert.deepEqual(await askedWith([1, 2], [3]), ["7 may load"]);
    assert.deepEqual(await askedWith([1, 7], [1, 7]), ["7 may load"]);
  });

  it("passes on a denial by the UFS after it has tried every worker", async () => {
    const { client, asked } = fakeClient({ 1: 0, 2: 0 }, "PermissionDenied");
    const range = { offset: 0, length: 100 };
    const routes = [w(1), w(2)].map((worker) => ({ worker, loads: true, holders: [] }));
    const sources = { client, routes, signal: never };
    const reading = collect(readLayout(layoutOf(100, [], [], true), range, sources));
    await assert.rejects(reading, { code: "PermissionDenied" });
    assert.equal(asked.length, 2);
  });

  it("fails with Unavailable if no worker can serve, and Corrupt if all replicas are corrupt", async () => {
    const layout = layoutOf(100, [w(1), w(2)], []);
    const range = { offset: 0, length: 100 };
    await assert.rejects(read(layout, range, fakeClient({ 1: 0, 2: 5 }).client), (error) =>
      hasCode(error, "Unavailable"),
    );
    await assert.rejects(
      read(layout, range, fakeClient({ 1: 0, 2: 0 }, "Corrupt").client),
      (error) => hasCode(error, "Corrupt"),
    );
    await assert.rejects(read(layoutOf(100, [], []), range, fakeClient({}).client), (error) =>
      hasCode(error, "Unavailable"),
    );
  });
});

import assert from "node:assert/strict";
import { headerOfPut, maxPutFiles, PutServer, verifiedPut } from "../../../src/blocks/write/put.ts";
import type { BlockPut } from "../../../src/blocks/types.ts";
import { checksummed } from "../../../src/lib/codec/chunk-checksums.ts";
import { checksummedBytes, crc32 } from "../../../src/lib/codec/crc32.ts";
import type { InodeId, WriteId } from "../../../src/lib/ids.ts";
import { blockOf } from "../../../src/worker/block-files/data-files.ts";

const blockFile = { inode: 5 as InodeId, writeId: 7 as WriteId };
const payload = Buffer.from("abcde");

function setUp() {
  const stored: string[] = [];
  const server = new PutServer({
    read: () => assert.fail("not read"),
    openBlockFile: () => assert.fail("not opened"),
    putWhole: async ({ files }: BlockPut) => {
      stored.push(...files.map(({ bytes }) => Buffer.from(bytes).toString()));
      return false;
    },
  });
  const put = async (lengths: number[], { damage = 0, user = "a" } = {}) => {
    let end = 0;
    const parts = lengths.map((length) => {
      return { blockFile, length, crc: crc32(payload.subarray(end, (end += length))) + damage };
    });
    const response = await server.serve({ parts, sync: false, toDisk: false }, payload, user);
    return response.kind === "error" ? response.code : response.kind;
  };
  return { stored, put };
}

describe("A put message", () => {
  it("is stored only if it is well-formed and intact", async () => {
    const { stored, put } = setUp();
    assert.equal(await put([5], { damage: 1 }), "Corrupt");
    for (const lengths of [[], [4], [6], [0, 5]]) assert.equal(await put(lengths), "ProtocolError");
    assert.equal(await put(new Array<number>(maxPutFiles + 1).fill(1)), "InvalidArgument");
    assert.equal(await put([2, 3]), "stored");
    assert.deepEqual(stored, ["ab", "cde"]);
  });

  it("is checksummed once by the client and once by each of two workers", () => {
    const before = checksummedBytes();
    const bytes = checksummed(Buffer.alloc(110_000, 7));
    for (let replica = 0; replica < 2; replica++) {
      const { files } = verifiedPut(
        headerOfPut({ files: [{ blockFile, bytes }] }),
        Buffer.from(bytes),
      );
      assert.equal(blockOf(files[0]!.bytes).length, bytes.length);
    }
    assert.equal(checksummedBytes() - before, 3 * bytes.length);
  });

  it("is refused while its user has too many in progress", async () => {
    const { put } = setUp();
    const flood = Array.from({ length: 1000 }, () => put([5]));
    assert.equal(await put([5], { user: "b" }), "stored");
    assert.equal((await Promise.all(flood)).at(-1), "Busy");
    assert.equal(await put([5]), "stored");
  });
});

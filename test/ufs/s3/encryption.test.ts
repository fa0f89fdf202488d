import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { S3 } from "@aws-sdk/client-s3";
import * as fc from "fast-check";
import type { InodeId, LineageId } from "../../../src/lib/ids.ts";
import { keptPath, logPath, stagingPath, unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { sectorBytes } from "../../../src/ufs/object-store/sector-cipher.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { s3Server } from "../../support/servers/s3-server.ts";

describe("hidden objects in a bucket [needs: s3]", function () {
  this.timeout(120_000);
  const kept = keptPath(7 as InodeId, "c");
  const content = Buffer.from("confidential ".repeat(9000));
  let ufs: UnderFileSystem;
  let keyless: UnderFileSystem;
  let target: Parameters<typeof openUfs>[0];
  const put = (to: UnderFileSystem, path: string, bytes: Buffer) =>
    to.write(path, Readable.from([bytes]), { size: bytes.length });
  const read = (from: UnderFileSystem, path: string, fingerprint?: string) =>
    buffer(from.read(path, { offset: 0, length: 2 ** 30, fingerprint }));

  async function assertEncrypted(path: string, fingerprint?: string): Promise<void> {
    assert.ok(content.equals(await read(ufs, path, fingerprint)), path);
    assert.equal((await read(keyless, path)).includes("confidential"), false, path);
  }

  before(async function () {
    this.timeout(600_000);
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const direct = new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    const Bucket = `hidden-${randomUUID()}`;
    await direct.createBucket({ Bucket });
    direct.destroy();
    const options = { endpoint, accessKey, secretKey };
    target = { uri: `s3://${Bucket}/root`, readOnly: false, options };
    ufs = await openUfs({ ...target, hiddenKey: async () => "key" });
    keyless = await openUfs(target);
  });
  after(() => Promise.all([ufs.close(), keyless.close()]));

  it("are encrypted in every hidden directory", async () => {
    const log = logPath(1 as LineageId, randomUUID(), "c");
    for (const path of [`${kept}/1`, stagingPath(randomUUID(), "c"), log])
      await assertEncrypted(path, await put(ufs, path, content));
    const fingerprint = await put(ufs, "open", content);
    const unlinked = { path: unlinkedPath(9 as InodeId, "c"), must: true };
    await ufs.delete("open", { of: "file", unlinked });
    await assertEncrypted(unlinked.path, fingerprint);
  });

  it("keep their content and fingerprints through renames and attribute changes", async () => {
    const fingerprint = await put(ufs, "tree/a", content);
    await ufs.rename("tree", `${kept}/2`, { of: "directory" });
    await ufs.setAttributes(`${kept}/2/a`, { mode: 0o600 });
    await ufs.rename(`${kept}/2/a`, `${kept}/3`, { of: "file" });
    await assertEncrypted(`${kept}/3`, fingerprint);
    await ufs.rename(`${kept}/3`, "back", { of: "file" });
    assert.ok(content.equals(await read(keyless, "back", fingerprint)));
  });

  it("are not copied again when an interrupted rename resumes", async () => {
    for (const name of ["a", "b", "c"]) await put(ufs, `resumed/${name}`, content);
    const stop = new AbortController();
    let copies = 0;
    const rename = (by: UnderFileSystem, control = {}) =>
      by.rename("resumed", `${kept}/5`, { of: "directory", expected: null, ...control });
    await assert.rejects(
      rename(ufs, {
        onProgress: (position?: number) => position === undefined && ++copies === 3 && stop.abort(),
        permit: () => stop.signal.throwIfAborted(),
      }),
    );
    const resuming = await openUfs({ ...target, hiddenKey: () => assert.fail("copied again") });
    await rename(resuming).finally(() => resuming.close());
    assert.equal(await ufs.stat("resumed"), undefined);
    await assertEncrypted(`${kept}/5/c`);
  });

  it("report the progress of a large copy", async () => {
    await put(ufs, "large", Buffer.alloc(9 * 1024 ** 2));
    const positions: unknown[] = [];
    await ufs.rename("large", `${kept}/6`, { of: "file", onProgress: (at) => positions.push(at) });
    assert.deepEqual(positions, [4, 8, 9]);
  });

  it("are copied outside the timeout of the write that replaces them", async () => {
    const expected = await put(ufs, "replaced", content);
    let pauses = 0;
    const untimed = <T>(waiting: Promise<T>) => {
      pauses++;
      return waiting.finally(() => pauses--);
    };
    const hiddenKey = async () => (pauses > 0 ? "key" : assert.fail("the timeout is running"));
    const writer = await openUfs({ ...target, hiddenKey });
    const retainAt = unlinkedPath(10 as InodeId, "c");
    await writer
      .write("replaced", Readable.from([]), { size: 0, expected, retainAt, untimed })
      .finally(() => writer.close());
    await assertEncrypted(retainAt, expected);
  });

  it("can be read in any range", async () => {
    const nearSector = fc
      .tuple(fc.nat(3), fc.integer({ min: -18, max: 18 }))
      .map(([sectors, bytes]) => Math.abs(sectors * sectorBytes + bytes));
    await fc.assert(
      fc.property(nearSector, nearSector, nearSector, async (size, offset, length) => {
        const bytes = randomBytes(size);
        await put(ufs, `${kept}/4`, bytes);
        const found = await buffer(ufs.read(`${kept}/4`, { offset, length }));
        assert.ok(found.equals(bytes.subarray(offset, offset + length)));
      }),
    );
  });
});

/** Tests that the time which a request found does not keep write-back from a rightful delete. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { S3 } from "@aws-sdk/client-s3";
import type { WritebackOpId } from "../../../src/lib/ids.ts";
import type { BaseVersion, ObjectVersion } from "../../../src/rpc/protocol/conflicts.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { type FileSources, WritebackExecutor } from "../../../src/worker/writeback/executor.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { never } from "../tools.ts";

describe("The delete of an object that a request found [needs: s3]", () => {
  let ufs: UnderFileSystem;
  let withoutAttributes: UnderFileSystem;

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const client = new S3({ endpoint, region: "us-east-1", forcePathStyle: true, credentials });
    const Bucket = `found-${randomUUID()}`;
    await client.createBucket({ Bucket });
    client.destroy();
    const options = { endpoint, accessKey, secretKey };
    const spec = { uri: `s3://${Bucket}`, readOnly: false, options };
    ufs = await openUfs(spec);
    withoutAttributes = await openUfs({ ...spec, options: { ...options, attributes: "false" } });
  });
  after(() => Promise.all([ufs?.close(), withoutAttributes?.close()]));

  const write = async (path: string, sec: number): Promise<ObjectVersion> => {
    const mtime = { sec, nsec: 5 };
    const options = { size: 0, attributes: { mtime } };
    return { fingerprint: await ufs.write(path, Readable.from([]), options), size: 0, mtime };
  };

  it("removes the objects of a listing in a mount without attributes", async () => {
    for (const name of ["a", "b", "c"]) await write(`listed/${name}`, 1);
    const { entries } = await withoutAttributes.list("listed", { limit: 9 });
    const files = entries.map(({ name, fingerprint, size, mtime }, op) => {
      const object = { fingerprint, size, mtime };
      const base = { object, target: undefined, uploads: [], foundTimes: [mtime] };
      return { op: op as WritebackOpId, path: `listed/${name}`, base, aside: undefined };
    });
    const executor = new WritebackExecutor(withoutAttributes, {} as FileSources, { signal: never });
    await executor.perform({ kind: "deleteFiles", files });
    assert.equal(await ufs.stat("listed"), undefined);
  });

  it("removes a user's unconfirmed upload in a mount without attributes", async () => {
    const uploads = [{ ...(await write("unowned", 1)), uid: 21_002 }];
    const base = { object: undefined, target: undefined, uploads };
    const executor = new WritebackExecutor(withoutAttributes, {} as FileSources, { signal: never });
    await executor.perform({ kind: "delete", of: "file", path: "unowned", base, aside: undefined });
    assert.equal(await ufs.stat("unowned"), undefined);
  });

  type Uploaded = (found: ObjectVersion, ours: ObjectVersion) => Partial<BaseVersion>;
  const uploads: Record<string, Uploaded> = {
    finished: (_, ours) => ({ object: ours }),
    unconfirmed: (found, ours) => ({ object: found, uploads: [ours] }),
  };
  for (const [state, baseAfter] of Object.entries(uploads)) {
    for (const kind of ["delete", "deleteFiles"] as const) {
      it(`removes Weir's ${state} upload of the same bytes, and no other, with ${kind}`, async () => {
        const files = [];
        for (const [op, name] of ["ours", "theirs"].entries()) {
          const path = `${state}-${kind}/${name}`;
          const [found, ours] = [await write(path, 1), await write(path, 2)];
          if (name === "theirs") await write(path, 3);
          const base = {
            object: undefined,
            target: undefined,
            uploads: [],
            foundTimes: [found.mtime],
            ...baseAfter(found, ours),
          };
          files.push({ op: op as WritebackOpId, path, base, aside: undefined });
        }
        const executor = new WritebackExecutor(ufs, {} as FileSources, { signal: never });
        if (kind === "deleteFiles") await executor.perform({ kind, files });
        else for (const file of files) await executor.perform({ kind, of: "file", ...file });
        const { entries } = await ufs.list(`${state}-${kind}`, { limit: 9 });
        assert.deepEqual(
          entries.map(({ name }) => name),
          ["theirs"],
        );
      });
    }
  }
});

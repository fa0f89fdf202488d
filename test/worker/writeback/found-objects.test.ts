/** Tests which versions of an object write-back deletes from a real bucket. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { S3 } from "@aws-sdk/client-s3";
import type { WritebackOpId } from "../../../src/lib/ids.ts";
import type { BaseVersion, ObjectVersion } from "../../../src/rpc/protocol/conflicts.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import type { FileSources } from "../../../src/worker/writeback/actions.ts";
import { WritebackExecutor } from "../../../src/worker/writeback/executor.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { never } from "../tools.ts";

describe("The delete of an object that a request found [needs: s3]", () => {
  let spec: Parameters<typeof openUfs>[0];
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
    spec = { uri: `s3://${Bucket}`, readOnly: false, options };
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
    const files = entries.map(({ name, fingerprint, size, mtime, writtenSec }, op) => {
      const object = { fingerprint, size, mtime, writtenSec };
      const base = { object, target: undefined, uploads: [] };
      return { op: op as WritebackOpId, path: `listed/${name}`, base, unlinked: undefined };
    });
    const executor = new WritebackExecutor(withoutAttributes, {} as FileSources, { signal: never });
    await executor.perform({ kind: "deleteFiles", files });
    assert.equal(await ufs.stat("listed"), undefined);
  });

  it("learns the time that a listing shows from the responses to an upload and a copy", async () => {
    const times: number[] = [];
    const onWritten = (sec: number) => void times.push(sec);
    await ufs.write("dated/a", Readable.from([]), { size: 0, onWritten });
    await ufs.rename("dated/a", "dated/b", { of: "file", onWritten });
    const { writtenSec } = (await ufs.list("dated", { limit: 1 })).entries[0]!;
    assert.equal(times.length, 2);
    assert.ok(times[0]! <= writtenSec! + 1 && writtenSec! <= times[1]! + 1);
  });

  it("removes a user's unconfirmed upload in a mount without attributes", async () => {
    const uploads = [{ ...(await write("unowned", 1)), uid: 21_002 }];
    const base = { object: undefined, target: undefined, uploads };
    const executor = new WritebackExecutor(withoutAttributes, {} as FileSources, { signal: never });
    await executor.perform({
      kind: "delete",
      of: "file",
      path: "unowned",
      base,
      unlinked: undefined,
    });
    assert.equal(await ufs.stat("unowned"), undefined);
  });

  describe("in a union", () => {
    let root: string;
    let disk: UnderFileSystem;
    let union: UnionFileSystem;
    let executor: WritebackExecutor;

    beforeEach(async () => {
      root = await mkdtemp(join(tmpdir(), "weir-layer-"));
      disk = await openUfs({ uri: `file://${root}`, readOnly: false, options: {} });
      const layers = [
        { name: "disk", ufs: disk },
        { name: "bucket", ufs },
      ];
      union = new UnionFileSystem({ uri: "union:", layers, writeLayer: "disk" });
      executor = new WritebackExecutor(union, {} as FileSources, { signal: never });
    });
    afterEach(async () => {
      await disk.close();
      await rm(root, { recursive: true });
    });

    /** Writes an object, and returns the tasks that move it to the disk and delete it. */
    async function tasksOf(path: string, sec: number) {
      const own = await write(path, sec);
      const object = { ...own, fingerprint: `bucket:${own.fingerprint}` };
      const base = { object, target: undefined, uploads: [] };
      const move = { path, from: "bucket", to: "disk", keep: false, base };
      return {
        move: () => executor.perform({ kind: "migrate", ...move, fingerprint: object.fingerprint }),
        remove: () =>
          executor.perform({ kind: "delete", of: "file", path, base, unlinked: undefined }),
      };
    }

    /** Makes the worker fail after the disk's `nth` write, while `rewrite` replaces the source. */
    function failAfterWrite(nth: number, rewrite: () => Promise<unknown>): void {
      const copy = disk.write.bind(disk);
      let writes = 0;
      disk.write = async (...args) => {
        const fingerprint = await copy(...args);
        if (++writes !== nth) return fingerprint;
        await rewrite();
        throw new Error("killed");
      };
    }

    const rewrites = {
      same: (path: string) => write(path, 3),
      other: (path: string) =>
        ufs.write(path, Readable.from([Buffer.from("new")]), {
          size: 3,
          attributes: { mtime: { sec: 3, nsec: 5 } },
        }),
    };

    for (const moment of ["before", "during"]) {
      it(`is not helped by a move to another layer if the bytes are written again ${moment} it`, async () => {
        const path = `moved-${moment}`;
        const { move, remove } = await tasksOf(path, 1);
        const copy = disk.write.bind(disk);
        if (moment === "before") await write(path, 3);
        else disk.write = (...args) => write(path, 3).then(() => copy(...args));
        await assert.rejects(move(), { code: "Stale" });
        await remove();
        assert.equal((await union.stat(path))?.mtime.sec, 3);
        assert.deepEqual(await readdir(root), []);
      });
    }

    it("does not take a deleted object for a later version of the file that is moved", async () => {
      const former = await write("old/f", 1);
      await rewrites.other("new/f");
      const layers = [
        { name: "disk", ufs: disk },
        { name: "bucket", ufs: await openUfs({ ...spec, readOnly: true }) },
      ];
      const frozen = new UnionFileSystem({ uri: "union:", layers, writeLayer: "disk" });
      try {
        await frozen.delete("new/f", { of: "file" });
        await frozen.delete("new", { of: "emptyDirectory" });
        await frozen.rename("old", "new", { of: "directory" });
        const fingerprint = `bucket:${former.fingerprint}`;
        const copy = { from: "bucket", to: "disk", keep: true, fingerprint };
        await assert.rejects(frozen.relocate("new/f", copy), { code: "NotFound" });
        assert.equal((await frozen.stat("new/f"))?.mtime.sec, 1);
      } finally {
        await layers[1]!.ufs.close();
      }
    });

    for (const [bytes, rewrite] of Object.entries(rewrites)) {
      for (const [index, step] of ["copy", "provenance"].entries()) {
        it(`shows ${bytes} bytes written during a move that is retried after its ${step}`, async () => {
          const path = `retried-${bytes}-${step}`;
          const { move } = await tasksOf(path, 1);
          failAfterWrite(index + 1, () => rewrite(path));
          await assert.rejects(move(), /killed/);
          await assert.rejects(move(), { code: "Stale" });
          assert.equal((await union.stat(path))?.mtime.sec, 3);
          // The source may have been deleted first, so a copy with other bytes is not discarded.
          assert.deepEqual(await readdir(root), bytes === "same" ? [] : [`.${path}.hidden-1`]);
        });
      }

      it(`spares ${bytes} bytes that an unfinished move of a file from the future hides`, async () => {
        const path = `future-${bytes}`;
        const { move, remove } = await tasksOf(path, 2 ** 32 - 2);
        failAfterWrite(2, () => rewrite(path));
        await assert.rejects(move(), /killed/);
        await remove();
        assert.equal(await disk.stat(path), undefined);
        assert.equal((await ufs.stat(path))?.mtime.sec, 3);
      });
    }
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
            ...baseAfter(found, ours),
          };
          files.push({ op: op as WritebackOpId, path, base, unlinked: undefined });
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

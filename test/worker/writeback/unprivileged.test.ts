import assert from "node:assert/strict";
import { chmod, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BaseChecks } from "../../../src/worker/writeback/base-checks.ts";

describe("A worker that may not change owners [needs: root]", () => {
  const attributes = { mode: 0o664, uid: 21_001, gid: 21_050, mtime: { sec: 7, nsec: 0 } };
  let root: string;
  let ufs: UnderFileSystem;
  let checks: BaseChecks;
  const write = (path: string) => ufs.write(path, Readable.from([]), { size: 0, attributes });
  const writeInBatch = (path: string) =>
    ufs.createFiles!([{ path, attributes, bytes: Buffer.from("x") }], { concurrency: 1 });

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-unprivileged-"));
    await chmod(root, 0o777);
    ufs = await openUfs({ uri: `file://${root}`, readOnly: false, options: {} });
    checks = new BaseChecks(ufs, {});
    // This loads code that the other user may be unable to read.
    await writeInBatch("first");
    process.seteuid!(21_009);
  });
  afterEach(async () => {
    process.seteuid!(0);
    await ufs.close();
    await rm(root, { recursive: true });
  });

  it("gives its own group nothing that is meant for another", async () => {
    await write("f");
    await writeInBatch("small");
    await ufs.mkdir("d", attributes);
    for (const path of ["f", "small", "d"]) {
      const seen = (await ufs.stat(path))!;
      assert.equal(seen.mode & 0o77, 0o44, path);
      assert.ok(await checks.hasRights(seen, attributes), path);
    }
    await ufs.setAttributes("f", { mode: 0o660, gid: process.getegid!() });
    assert.equal((await ufs.stat("f"))!.mode, 0o660);
  });

  it("takes no file for an upload that began after the file was created", async () => {
    await write("f");
    const seen = (await checks.look("f"))!;
    const isUploadIn = (seconds: number) => {
      const startedAt = { sec: Math.floor(Date.now() / 1000) + seconds, nsec: 0 };
      const uploads = [{ ...attributes, size: 0, startedAt }];
      return checks.isOurs(seen, { object: undefined, target: undefined, uploads });
    };
    assert.deepEqual([await isUploadIn(-600), await isUploadIn(10)], [true, false]);
  });
});

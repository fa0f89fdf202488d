import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdir, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  CreateBucketCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  S3Client,
} from "@aws-sdk/client-s3";
import pMap from "p-map";
import { sleep } from "../../src/lib/clock.ts";
import { WeirError } from "../../src/lib/errors.ts";
import type { MountId } from "../../src/lib/ids.ts";
import {
  indexesDirectory,
  indexPath,
  notesDirectory,
  renamesDirectory,
  unlinkedDirectory,
  uploadsDirectory,
} from "../../src/lib/reserved-names.ts";
import { temporaryName } from "../../src/ufs/local/anchor.ts";
import { openUfs } from "../../src/ufs/open.ts";
import { sweepPageLength } from "../../src/ufs/sweep.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import { UnionFileSystem } from "../../src/ufs/union/union.ts";
import { anyAge, describeSweepContract } from "../contract/sweep.ts";
import { put } from "../contract/ufs.ts";
import { s3Server } from "../support/servers/s3-server.ts";

describe("a sweep", function () {
  this.timeout(60_000);
  let directory: string;
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-sweep-"));
  });
  after(() => rm(directory, { recursive: true }));

  const local = async () => {
    const uri = `file://${await mkdtemp(join(directory, "ufs-"))}`;
    return openUfs({ uri, readOnly: false, options: {} });
  };
  const unionOf = (top: UnderFileSystem, lower: UnderFileSystem) => {
    const layers = [top, lower].map((ufs, i) => ({ name: `l${i}`, ufs }));
    return new UnionFileSystem({ uri: "union", layers, writeLayer: "l0" });
  };

  describe("of a local directory", () => describeSweepContract(local));
  describe("of a union", () =>
    describeSweepContract(async () => unionOf(await local(), await local())));

  it("deletes the file of a killed writer in any writable layer, once it is old", async () => {
    const lower = await local();
    const script = `
      const { LocalFileSystem } = await import(process.argv[1]);
      const root = process.argv[2];
      const ufs = await LocalFileSystem.open("file://" + root, Buffer.from(root));
      async function* source() { yield Buffer.from("x"); process.kill(process.pid, "SIGKILL"); }
      await ufs.write("f", source(), { size: 2 });`;
    const root = new URL(lower.uri).pathname;
    const module = join(import.meta.dirname, "../../src/ufs/local/local.ts");
    const flags = ["--import", "tsx", "--input-type=module", "--eval", script];
    await once(spawn(process.execPath, [...flags, module, root], { stdio: "inherit" }), "exit");
    const reader = await openUfs({ uri: lower.uri, readOnly: true, options: {} });
    await unionOf(await local(), reader).sweep("", anyAge);
    const union = unionOf(await local(), lower);
    await union.sweep("", { ageMs: 3_600_000 });
    assert.equal((await readdir(root)).length, 1);
    await union.sweep("", anyAge);
    assert.deepEqual(await readdir(root), []);
  });

  async function assertSparesPart(ufs: UnderFileSystem): Promise<void> {
    const path = indexPath(1 as MountId, randomUUID(), randomUUID());
    const release = async () => {
      await sleep(20);
      await ufs.sweep!(indexesDirectory, { ageMs: 0 });
    };
    async function* source() {
      await release();
      yield Buffer.from("x");
    }
    await ufs.write(path, source(), { size: 1 });
    await release();
    assert.equal((await ufs.sweep!(indexesDirectory, anyAge)).candidates.length, 1);
    await ufs.close();
  }

  it("spares a part of an index during and after its write, while unused parts are released", async () =>
    assertSparesPart(await local()));

  it("spares a temporary file while unlinked files are released", async () => {
    const ufs = await local();
    const hidden = join(new URL(ufs.uri).pathname, unlinkedDirectory);
    await mkdir(hidden, { mode: 0o700 });
    await writeFile(join(hidden, temporaryName()), "");
    await sleep(20);
    await ufs.sweep!(unlinkedDirectory, { ageMs: 0 });
    assert.equal((await readdir(hidden)).length, 1);
  });

  describe("of a bucket [needs: s3]", () => {
    const Bucket = `weir-sweep-${randomUUID()}`;
    let client: S3Client;
    let options: Record<string, string>;
    before(async () => {
      const { endpoint, accessKey, secretKey } = await s3Server();
      const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
      client = new S3Client({ endpoint, region: "us-east-1", forcePathStyle: true, credentials });
      options = { endpoint, accessKey, secretKey };
      await client.send(new CreateBucketCommand({ Bucket }));
    });
    after(() => client.destroy());

    const open = (top: string = randomUUID()) =>
      openUfs({ uri: `s3://${Bucket}/${top}`, readOnly: false, options });
    describeSweepContract(open);

    it("spares a new part of an index", async () => assertSparesPart(await open()));

    it("aborts no upload for a leader that has been replaced", async () => {
      const ufs = await open("deposed");
      const Key = `deposed/${uploadsDirectory}/record`;
      await client.send(new PutObjectCommand({ Bucket, Key, Body: Buffer.alloc(0) }));
      const permit = () => {
        throw new WeirError("Cancelled", "A leader was elected");
      };
      const aborting = ufs.sweep!(uploadsDirectory, { ageMs: 0, unused: ["record"], permit });
      await assert.rejects(aborting, { code: "Cancelled" });
      assert.deepEqual((await ufs.sweep!(uploadsDirectory, anyAge)).candidates, ["record"]);
      await ufs.close();
    });

    it("deletes checkpoints, and the notes that describe no object, page by page", async () => {
      const ufs = await open("top");
      const now = await put(ufs, "d/kept", "x");
      const write = (key: string) => {
        const Metadata = { "weir-former": "earlier", "weir-now": now };
        return client.send(
          new PutObjectCommand({ Bucket, Key: `top/${key}`, Body: Buffer.alloc(0), Metadata }),
        );
      };
      const gone = Array.from({ length: sweepPageLength }, (_, n) => `d/gone${n}`);
      const notes = [...gone, "d/kept", "d/later"].map((path) => `${notesDirectory}/${path}`);
      await pMap([...notes, `${renamesDirectory}/1`], write, { concurrency: 8 });
      await put(ufs, "d/later", "another version");
      for (const path of [notesDirectory, renamesDirectory]) {
        let after: string | undefined;
        do ({ after } = await ufs.sweep!(path, { ...anyAge, after }));
        while (after !== undefined);
      }
      const { Contents = [] } = await client.send(
        new ListObjectsV2Command({ Bucket, Prefix: "top/" }),
      );
      await ufs.close();
      assert.deepEqual(
        Contents.map(({ Key }) => Key),
        [`top/${notesDirectory}/d/kept`, "top/d/kept", "top/d/later"],
      );
    });
  });
});

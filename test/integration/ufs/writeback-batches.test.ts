/** Counts the log entries that the write-back of many small files takes. */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";

const paths = Array.from(
  { length: 1000 },
  (_, i) => `${Math.floor(i / 100)}/${Math.floor(i / 10)}/${i}`,
);

describe("write-back of 1,000 files in 110 directories", function () {
  this.timeout(300_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await fs.mkdtemp(join(tmpdir(), "weir-batches-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2 });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });

  after(async () => {
    await client.close();
    await cluster.close();
    await fs.rm(directory, { recursive: true, force: true });
  });

  async function appliedIndex(): Promise<number> {
    const request = { consistency: "linearizable" } as const;
    return (
      await client.masters.call(masterApi.workers, request, {
        deadlineMs: 10_000,
        idempotent: true,
      })
    ).appliedIndex;
  }

  async function check(top: string, uri: string, options: Record<string, string> = {}) {
    await client.mounts.add(top, uri, { options });
    await client.exists(`${top}/0`);
    const before = await appliedIndex();
    const { commits } = client.inodes;
    let parent = await client.stat(top);
    for (const [i, path] of paths.entries()) {
      if (i % 100 === 0) await client.mkdir(join(top, path, "../.."));
      if (i % 10 === 0) parent = await client.mkdir(join(top, dirname(path)));
      await commits.commit({
        kind: "createFile",
        reserved: await commits.reserve(),
        parent: parent.inode,
        name: String(i),
        mode: 0o644,
        uid: 0,
        gid: 0,
        data: Buffer.from(path),
        changes: [],
        times: parent,
      });
    }
    await eventually("write-back", async () => (await client.writeback.count()) === 0, 120_000);
    // The client takes one entry per inode. The rest includes its reservations and renewals.
    const others = (await appliedIndex()) - before - 110 - paths.length;
    assert.ok(others >= 0 && others <= 100, `${others} entries besides the client's`);
    const ufs = await openUfs({ uri, readOnly: true, options });
    for (const path of paths)
      assert.equal(await text(ufs.read(path, { offset: 0, length: path.length })), path);
    await ufs.close();
  }

  it("takes few log entries with a local UFS [slow]", async () => {
    await fs.mkdir(join(directory, "local"));
    await check("/local", `file://${directory}/local`);
  });

  it("takes few log entries with a bucket [needs: s3] [slow]", async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const direct = new S3Client({
      endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials,
    });
    const bucket = `weir-batches-${Date.now()}`;
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
    direct.destroy();
    await check("/s3", `s3://${bucket}`, { endpoint, accessKey, secretKey, pathStyle: "true" });
  });
});

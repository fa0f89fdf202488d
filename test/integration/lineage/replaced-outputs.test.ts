import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdir, mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { CreateBucketCommand, ListObjectsV2Command, S3Client } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { unlinkedDirectory } from "../../../src/lib/reserved-names.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { shellJob } from "../../support/shell-job.ts";

describe("a replaced directory output", () => {
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-replaced-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  /** Runs four versions of a job. Some replace a persisted tree, and some one in transit. */
  async function replaceIn(mount: string, list: () => Promise<string[]>): Promise<void> {
    let replaces: LineageId | undefined;
    for (const n of [1, 2, 3, 4]) {
      const script = `mkdir -p $WEIR_OUT_0; cd $WEIR_OUT_0; mkdir d${n} empty; echo ${n} >d${n}/f; echo ${n} >same`;
      const job = shellJob(script, { captureStdout: false, keepRuns: 0 });
      const outputs = [`${mount}/out/`];
      replaces = await client.lineages.record({
        inputs: [],
        outputs,
        job,
        ...(replaces && { replaces }),
      });
      await client.lineages.run(replaces);
      if (n === 2 || n === 3) continue;
      if (n === 1) await client.lineages.checkpoint(`${mount}/out`);
      await eventually(`version ${n} alone in the UFS`, async () => {
        // Deleted files stay readable there for a grace period.
        const paths = (await list()).filter((path) => !path.startsWith(unlinkedDirectory));
        return paths.sort().join() === `out,out/d${n},out/d${n}/f,out/empty,out/same`;
      });
    }
    assert.equal(await text(client.readFile(`${mount}/out/same`)), "4\n");
    await eventually("an empty write-back queue", async () =>
      (await client.mounts.all()).every(({ pendingOps }) => pendingOps === 0),
    );
  }

  it("leaves nothing behind in a local directory", async () => {
    const ufs = join(cluster.directory, "outside");
    await mkdir(ufs);
    await client.mounts.add("/local", `file://${ufs}`);
    // Directories may vanish during the walk.
    await replaceIn("/local", () => readdir(ufs, { recursive: true }).catch(() => []));
  });

  it("leaves nothing behind in a bucket [needs: s3]", async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const Bucket = `replaced-${randomUUID()}`;
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const s3 = new S3Client({ endpoint, region: "us-east-1", forcePathStyle: true, credentials });
    try {
      await s3.send(new CreateBucketCommand({ Bucket }));
      await client.mounts.add("/s3", `s3://${Bucket}`, {
        options: { endpoint, accessKey, secretKey },
      });
      await replaceIn("/s3", async () => {
        const { Contents = [] } = await s3.send(new ListObjectsV2Command({ Bucket }));
        return Contents.map(({ Key }) => Key!.replace(/\/$/, ""));
      });
    } finally {
      s3.destroy();
    }
  }).timeout(600_000);
});

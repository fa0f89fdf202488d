/** Follows "An S3 root" of docs/operations/deployment.md. Only the first host is given the keys. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { CreateBucketCommand, GetObjectCommand, S3Client } from "@aws-sdk/client-s3";
import { eventually } from "../../support/eventually.ts";
import { type Invitation, JoinedHosts } from "../../support/joined-hosts.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { startMinio } from "../../support/servers/minio.ts";

describe("A joined cluster with its root on MinIO", function () {
  this.timeout(600_000);

  it("gives a worker the keys, and keeps them in no host's files", async () => {
    const minio = await startMinio();
    const hosts = new JoinedHosts();
    const { endpoint, accessKey: accessKeyId, secretKey: secretAccessKey } = minio;
    const credentials = { accessKeyId, secretAccessKey };
    const s3 = new S3Client({ endpoint, credentials, region: "eu-west-1", forcePathStyle: true });
    try {
      await s3.send(new CreateBucketCommand({ Bucket: "bucket" }));
      const [shown] = codeBlocks("operations/deployment.md", "An S3 root", "sh");
      const words = shown!
        .split(/[\s\\]+/)
        .filter(Boolean)
        .slice(1)
        .join(" ");
      const create = `${words} --root-option endpoint=${endpoint} ${hosts.place("m")} --json`;
      const keys = { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey };
      const wrong = await hosts.try("m", create, {
        ...keys,
        AWS_SECRET_ACCESS_KEY: "wrong-secret",
      });
      assert.match(wrong.stderr, /Cannot use s3:\/\/bucket\/weir as the root UFS.*--root-option/);
      const { address, workerToken } = JSON.parse(await hosts.run("m", create, keys)) as Invitation;
      await hosts.run(
        "w",
        `join ${address} --token ${workerToken} --roles worker ${hosts.place("w")}`,
      );

      await hosts.run("m", "fs put --write-type CACHE_THROUGH LICENSE /stored");
      const { Body } = await s3.send(
        new GetObjectCommand({ Bucket: "bucket", Key: "weir/stored" }),
      );
      assert.match(await Body!.transformToString(), /Apache License/);
      const search = () => spawnSync("grep", ["-rlF", secretAccessKey, hosts.directory]).status;
      await eventually("no file to have the key", () => search() === 1);
      // Repeating the command, as after a reboot, does not need the variables.
      await hosts.run("m", create);
    } finally {
      s3.destroy();
      await hosts.close();
      await minio.close();
    }
  });
});

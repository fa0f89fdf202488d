/** A cluster with a gateway, and a real S3 server whose buckets it can mount. */
import { randomUUID } from "node:crypto";
import { S3 } from "@aws-sdk/client-s3";
import { eventually } from "../../../support/eventually.ts";
import type { TestKey } from "../../../support/s3-api.ts";
import { type S3Server, s3Server } from "../../../support/servers/s3-server.ts";
import { useS3Cluster } from "./s3-cluster.ts";

/** Registers hooks. `direct` is a client of the S3 server, and `weir` one of the gateway. */
export function useRealBuckets() {
  const clients: S3[] = [];
  const buckets: string[] = [];
  const parts = Object.assign(useS3Cluster(), {} as { server: S3Server; direct: S3; weir: S3 });

  function connect(endpoint: string, credentials: TestKey): S3 {
    const client = new S3({
      endpoint,
      credentials: { ...credentials },
      region: "us-east-1",
      forcePathStyle: true,
      maxAttempts: 1,
      requestChecksumCalculation: "WHEN_REQUIRED",
      responseChecksumValidation: "WHEN_REQUIRED",
    });
    clients.push(client);
    return client;
  }

  async function newBucket(): Promise<string> {
    const Bucket = `api-${randomUUID()}`;
    await parts.direct.createBucket({ Bucket });
    buckets.push(Bucket);
    return Bucket;
  }

  async function writtenBack(): Promise<void> {
    await eventually("write-back", async () => (await parts.admin.writeback.count()) === 0, 60_000);
  }

  before(async function () {
    this.timeout(600_000);
    parts.server = await s3Server();
    const { endpoint, accessKey, secretKey } = parts.server;
    parts.direct = connect(endpoint, { accessKeyId: accessKey, secretAccessKey: secretKey });
    parts.weir = connect(parts.gateway.s3Url, parts.key);
  });
  after(async () => {
    for (const Bucket of buckets) {
      const keys = await keysOf(parts.direct, Bucket);
      await Promise.all(keys.map((Key) => parts.direct.deleteObject({ Bucket, Key })));
      await parts.direct.deleteBucket({ Bucket });
    }
    for (const client of clients) client.destroy();
  });
  return Object.assign(parts, { connect, newBucket, writtenBack });
}

export async function keysOf(s3: S3, Bucket: string): Promise<string[]> {
  const { Contents = [] } = await s3.listObjectsV2({ Bucket });
  return Contents.map(({ Key }) => Key!);
}

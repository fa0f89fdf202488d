/** A new bucket for the tests of as-of mounts, which they change directly. */
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { type BucketVersioningStatus, S3 } from "@aws-sdk/client-s3";
import { startMinio } from "../support/servers/minio.ts";
import { type OwnS3Server, type S3Server, s3Server } from "../support/servers/s3-server.ts";

export const servers: Record<string, () => Promise<OwnS3Server>> = {
  MinIO: startMinio,
  Ceph: async () => ({ ...(await s3Server()), close: async () => undefined }),
};

export type TestBucket = Awaited<ReturnType<typeof newBucket>>;

export async function newBucket(
  { endpoint, accessKey, secretKey }: S3Server,
  { isVersioned = true } = {},
) {
  const s3 = new S3({
    endpoint,
    region: "us-east-1",
    forcePathStyle: true,
    requestChecksumCalculation: "WHEN_REQUIRED",
    credentials: { accessKeyId: accessKey, secretAccessKey: secretKey },
  });
  const Bucket = `past-${randomUUID()}`;
  const setVersioning = (Status: BucketVersioningStatus) =>
    s3.putBucketVersioning({ Bucket, VersioningConfiguration: { Status } });
  await s3.createBucket({ Bucket });
  if (isVersioned) await setVersioning("Enabled");
  return {
    s3,
    name: Bucket,
    uri: `s3://${Bucket}`,
    options: { endpoint, accessKey, secretKey },
    setVersioning,
    /** Returns the version id. */
    put: async (Key: string, content: string, Metadata?: Record<string, string>) =>
      (await s3.putObject({ Bucket, Key, Body: Buffer.from(content), Metadata })).VersionId!,
    /** Adds a delete marker, or removes one version for good. */
    remove: (Key: string, VersionId?: string) => s3.deleteObject({ Bucket, Key, VersionId }),
  };
}

/**
 * Returns a time after all finished requests and before all later ones. The servers share this
 * machine's clock, but may read it with the resolution of a kernel tick.
 */
export async function instant(): Promise<Date> {
  await sleep(2);
  const time = new Date();
  await sleep(12);
  return time;
}

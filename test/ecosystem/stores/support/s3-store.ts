import { randomUUID } from "node:crypto";
import { paginateListObjectsV2, S3 } from "@aws-sdk/client-s3";
import type { OwnS3Server, S3Server } from "../../../support/servers/s3-server.ts";
import type { TestBucket, TestStore } from "./store.ts";

/** Adapts any S3 server to the shared tests. */
export function s3Store(
  server: S3Server | OwnS3Server,
  { isVersioned = false, versionsHideKeys = false } = {},
): TestStore & { client: S3 } {
  const { endpoint, accessKey, secretKey } = server;
  const client = new S3({
    endpoint,
    region: "us-east-1",
    forcePathStyle: true,
    credentials: { accessKeyId: accessKey, secretAccessKey: secretKey },
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
  });
  return {
    client,
    async createBucket(): Promise<TestBucket> {
      const Bucket = randomUUID();
      await client.createBucket({ Bucket });
      const VersioningConfiguration = { Status: "Enabled" } as const;
      if (isVersioned) await client.putBucketVersioning({ Bucket, VersioningConfiguration });
      return {
        origin: endpoint,
        target: (origin = endpoint) => ({
          uri: `s3://${Bucket}`,
          options: { endpoint: origin, accessKey, secretKey },
        }),
        put: (Key, content) => client.putObject({ Bucket, Key, Body: Buffer.from(content) }),
        async get(Key) {
          const { Body } = await client.getObject({ Bucket, Key });
          return Buffer.from(await Body!.transformToByteArray());
        },
        async keys() {
          const keys: string[] = [];
          for await (const { Contents = [] } of paginateListObjectsV2({ client }, { Bucket }))
            keys.push(...Contents.map(({ Key }) => Key!));
          return keys;
        },
        ...(isVersioned && { needlessMarkers: () => needlessMarkers(client, Bucket) }),
        ...(versionsHideKeys && {
          removeHidingVersions: (key) => removeVersions(client, Bucket, key),
        }),
      };
    },
    async close() {
      client.destroy();
      if ("close" in server) await server.close();
    },
  };
}

async function removeVersions(client: S3, Bucket: string, Key: string): Promise<void> {
  const { Versions = [], DeleteMarkers = [] } = await client.listObjectVersions({
    Bucket,
    Prefix: Key,
  });
  for (const { Key: key, VersionId } of [...Versions, ...DeleteMarkers])
    if (key === Key) await client.deleteObject({ Bucket, Key, VersionId });
}

async function needlessMarkers(client: S3, Bucket: string): Promise<string[]> {
  const surplus = new Map<string, number>();
  const count = (key: string, step: number) => surplus.set(key, (surplus.get(key) ?? 0) + step);
  for (let cursor = {}; ;) {
    const page = await client.listObjectVersions({ Bucket, ...cursor });
    for (const { Key } of page.Versions ?? []) count(Key!, -1);
    for (const { Key } of page.DeleteMarkers ?? []) count(Key!, 1);
    if (page.IsTruncated !== true) break;
    cursor = { KeyMarker: page.NextKeyMarker, VersionIdMarker: page.NextVersionIdMarker };
  }
  return [...surplus].flatMap(([key, markers]) => (markers > 0 ? key : []));
}

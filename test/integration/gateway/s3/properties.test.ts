import { randomUUID } from "node:crypto";
import {
  clientAt,
  describePropertiesContract,
  inputOf,
  propertiesOf,
} from "../../../contract/object-properties.ts";
import { s3Server } from "../../../support/servers/s3-server.ts";
import { S3Tap } from "../../../support/servers/s3-tap.ts";

describe("object properties in a mounted S3 bucket [needs: s3]", function () {
  this.timeout(600_000);
  describePropertiesContract(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const key = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const direct = clientAt(endpoint, key);
    const Bucket = randomUUID();
    await direct.createBucket({ Bucket });
    const tap = await S3Tap.start(endpoint);
    return {
      uri: `s3://${Bucket}`,
      options: { accessKey, secretKey, endpoint: tap.endpoint },
      tap,
      async put(Key, Body, properties, more) {
        const input = { Bucket, Key, Body, ACL: "public-read", ...inputOf(properties) } as const;
        const Metadata = { ...input.Metadata, ...more };
        return (await direct.putObject({ ...input, Metadata })).ETag!;
      },
      read: (Key) => propertiesOf(direct, { Bucket, Key }),
      isPublic: async (Key) => (await fetch(`${endpoint}/${Bucket}/${Key}`, { method: "HEAD" })).ok,
    };
  });
});

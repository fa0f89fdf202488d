import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { HeadObjectCommand } from "@aws-sdk/client-s3";
import {
  clientAt,
  describePropertiesContract,
  inputOf,
  propertiesOf,
} from "../../../contract/object-properties.ts";
import { s3Server } from "../../../support/servers/s3-server.ts";
import { S3Tap } from "../../../support/servers/s3-tap.ts";

describe("object properties in a mounted S3 bucket", function () {
  this.timeout(600_000);
  const { parts, at, edit, move, settle } = describePropertiesContract(async () => {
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
      put: async (Key, Body, properties) =>
        (await direct.putObject({ Bucket, Key, Body, ACL: "public-read", ...inputOf(properties) }))
          .ETag!,
      read: (Key) => propertiesOf(direct, { Bucket, Key }),
      isPublic: async (Key) => (await fetch(`${endpoint}/${Bucket}/${Key}`, { method: "HEAD" })).ok,
    };
  });

  it("keeps UTF-8 and invalid dates in headers", async () => {
    const text = Buffer.from("é  日本").toString("latin1");
    const headers = { "content-language": text, "x-amz-meta-a": text, expires: "0" };
    await parts.admin.replaceFile(`/mounted/${at("f").Key}`, [], {
      properties: { headers, tags: {} },
    });
    await settle();
    await edit("f");
    await move("f", "g");
    await settle();
    const head = await parts.s3.send(new HeadObjectCommand(at("g")));
    assert.deepEqual(
      [head.ContentLanguage, head.Metadata, head.ExpiresString],
      [text, { a: text }, "0"],
    );
  });
});

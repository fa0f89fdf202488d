import { describePropertiesContract } from "../../contract/object-properties.ts";
import { assertS3Error } from "../../support/s3-api.ts";
import { Azurite } from "../../support/servers/azurite.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";

describe("object properties in a mounted Azure container", function () {
  this.timeout(600_000);
  let azurite: Azurite;
  const { put } = describePropertiesContract(async () => {
    azurite = await Azurite.start();
    const container = azurite.container("data");
    await container.create();
    const tap = await S3Tap.start(azurite.options.endpoint);
    return {
      uri: "az://data",
      options: { ...azurite.options, endpoint: `${tap.endpoint}/${azurite.options.account}` },
      tap,
      async put(key, body, { type, encoding, team, tags }, more = {}) {
        const blobHTTPHeaders = { blobContentType: type, blobContentEncoding: encoding };
        const own = Object.entries(more).map(
          ([name, text]) => [name.replace("-", "_"), text] as const,
        );
        const blob = container.getBlockBlobClient(key);
        const { etag } = await blob.upload(body, body.length, {
          blobHTTPHeaders,
          metadata: { team, ...Object.fromEntries(own) },
        });
        await blob.setTags(tags);
        return etag!;
      },
      async read(key) {
        const blob = container.getBlockBlobClient(key);
        const { contentType, contentEncoding, metadata } = await blob.getProperties();
        const { tags } = await blob.getTags();
        return { type: contentType, encoding: contentEncoding, team: metadata?.["team"], tags };
      },
    };
  });
  after(() => azurite?.close());

  it("refuses properties that only S3 has", async () => {
    await assertS3Error(put("f", { Expires: new Date(0) }), 400, "InvalidArgument");
    await assertS3Error(put("f", { Tagging: "to=a%40b" }), 400, "InvalidTag");
  });
});

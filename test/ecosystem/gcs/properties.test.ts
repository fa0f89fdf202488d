import { fingerprintAt } from "../../../src/ufs/gcs/resources.ts";
import { describePropertiesContract } from "../../contract/object-properties.ts";
import { type FakeGcs, startFakeGcs } from "../../support/servers/fake-gcs.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";

describe("object properties in a mounted Google Cloud Storage bucket", function () {
  this.timeout(600_000);
  let gcs: FakeGcs;
  before(async () => {
    gcs = await startFakeGcs();
  });
  after(() => gcs?.close());

  describePropertiesContract(async () => {
    const bucket = await gcs.createBucket("data");
    const tap = await S3Tap.start(gcs.options.endpoint);
    return {
      uri: "gs://data",
      options: { ...gcs.options, endpoint: tap.endpoint },
      tap,
      async put(key, body, { type: contentType, encoding: contentEncoding, team, tags }, more) {
        const metadata = { team, "weir-tags": `k=${encodeURIComponent(tags.k)}`, ...more };
        const file = bucket.file(key);
        await file.save(body, {
          resumable: false,
          metadata: { contentType, contentEncoding, metadata },
        });
        return `"${fingerprintAt(key, file.metadata.generation)}"`;
      },
      async read(key) {
        const [{ contentType, contentEncoding, metadata }] = await bucket.file(key).getMetadata();
        const { team, "weir-tags": stored } = (metadata ?? {}) as Record<string, string>;
        const tags = Object.fromEntries(new URLSearchParams(stored));
        return { type: contentType, encoding: contentEncoding || undefined, team, tags };
      },
    };
  });
});

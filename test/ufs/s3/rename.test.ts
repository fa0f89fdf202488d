import assert from "node:assert/strict";
import * as sdk from "@aws-sdk/client-s3";
import { Bucket } from "../../../src/ufs/s3/bucket.ts";
import { bucketOptionsOf } from "../../../src/ufs/s3/options.ts";
import { controlOf } from "../../../src/ufs/s3/requests.ts";
import { findKnown } from "../../../src/ufs/object-store/previous-fingerprints.ts";
import { renameBelow } from "../../../src/ufs/object-store/rename.ts";

interface Input {
  readonly Key?: string;
  readonly Prefix?: string;
  readonly CopySource?: string;
  readonly Delete?: sdk.Delete;
  readonly Metadata?: Record<string, string>;
}

/**
 * Fakes an encrypting bucket, where each copy gets a new etag. No available test server does this.
 */
class EncryptingClient {
  readonly etags = new Map<string, string>();
  readonly metadata = new Map<string, Record<string, string>>();
  readonly middlewareStack = { add: () => undefined };
  copies = 0;

  readonly send = ({ input }: { readonly input: Input }) => {
    const { Key = "", Prefix = "", CopySource, Delete, Metadata } = input;
    if (Delete !== undefined) {
      for (const each of Delete.Objects ?? []) this.etags.delete(each.Key!);
      return Promise.resolve({});
    }
    if (CopySource !== undefined) {
      const ETag = `"copy${++this.copies}"`;
      this.etags.set(Key, ETag);
      return Promise.resolve({ CopyObjectResult: { ETag } });
    }
    if (Metadata !== undefined) {
      this.etags.set(Key, '"empty"');
      this.metadata.set(Key, Metadata);
      return Promise.resolve({});
    }
    if (Key !== "") {
      const [ETag, Metadata] = [this.etags.get(Key), this.metadata.get(Key)];
      return Promise.resolve({ ETag, Metadata, ContentLength: 1 });
    }
    const contents = [...this.etags]
      .filter(([key]) => key.startsWith(Prefix))
      .map(
        ([key, etag]) => `<Contents><Key>${key}</Key><ETag>${etag}</ETag><Size>1</Size></Contents>`,
      );
    controlOf(input).onDocument?.(`<ListBucketResult>${contents.join("")}</ListBucketResult>`);
    return Promise.resolve({});
  };
}

describe("the rename of a directory in a bucket", () => {
  let client: EncryptingClient;
  let bucket: Bucket;

  beforeEach(() => {
    client = new EncryptingClient();
    for (const key of ["from/a", "from/b"]) client.etags.set(key, `"${key}"`);
    bucket = new Bucket(
      {
        sdk,
        client: client as unknown as sdk.S3Client,
        bucket: "bucket",
        root: "",
        nowMs: Date.now,
        warn: (message: string) => assert.fail(new Error(message)),
      },
      bucketOptionsOf({}, ""),
    );
  });

  it("terminates and copies once when copies get new etags", async () => {
    const permit = () => assert.ok(client.copies <= 2, "copied again");
    await renameBelow(bucket, { source: "from", target: "to" }, { permit }, "Cannot rename");
    const notes = [".weir-tmp-former/to/a", ".weir-tmp-former/to/b"];
    assert.deepEqual([...client.etags.keys()].sort(), [...notes, "to/a", "to/b"]);
  });

  it("copies commit markers after the other objects, and inner ones first", async () => {
    for (const key of ["_SUCCESS", "_delta_log/0.json", "a.done", "p/_SUCCESS", "p/z"])
      client.etags.set(`from/${key}`, `"${key}"`);
    const control = { commitMarkers: ["*.done"] };
    await renameBelow(bucket, { source: "from", target: "to" }, control, "Cannot rename");
    const copies = [...client.etags.keys()].filter((key) => key.startsWith("to/"));
    const last = ["to/p/_SUCCESS", "to/_SUCCESS", "to/_delta_log/0.json", "to/a.done"];
    assert.deepEqual(copies.slice(3), last);
  });

  it("preserves each object's first and latest fingerprints over repeated renames", async () => {
    let [source, latest] = ["from", ""];
    for (let i = 0; i < 40; i++) {
      latest = client.etags.get(`${source}/a`)!.replaceAll('"', "");
      await renameBelow(bucket, { source, target: `to${i}` }, {}, "Cannot rename");
      source = `to${i}`;
    }
    const isKnown = async (fingerprint: string) =>
      (await findKnown(bucket, `${source}/a`, fingerprint, "Cannot find")) !== undefined;
    assert.deepEqual(await Promise.all(["from/a", latest, "from/b"].map(isKnown)), [
      true,
      true,
      false,
    ]);
    assert.equal(client.etags.size, 4, "two objects and their notes");
  });
});

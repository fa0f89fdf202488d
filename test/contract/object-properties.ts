/** Tests that every object store must pass when it is mounted and used through the S3 API. */
import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { type PutObjectCommandInput, S3 } from "@aws-sdk/client-s3";
import { useS3Cluster } from "../integration/gateway/s3/s3-cluster.ts";
import { eventually } from "../support/eventually.ts";
import { assertS3Error, s3KeyOf, type TestKey } from "../support/s3-api.ts";
import { isChange, type S3Tap } from "../support/servers/s3-tap.ts";

export interface Properties {
  readonly type: string | undefined;
  readonly encoding: string | undefined;
  readonly team: string | undefined;
  readonly tags: Record<string, string>;
}

export interface TestStore {
  readonly uri: string;
  /** Mount options that lead through `tap`. */
  readonly options: Record<string, string>;
  readonly tap: S3Tap;
  /** Writes an object directly, as a public one if the store has ACLs. Returns its ETag. */
  put(
    key: string,
    body: string,
    properties: typeof blue,
    metadata?: Record<string, string>,
  ): Promise<string>;
  read(key: string): Promise<Properties>;
  isPublic?(key: string): Promise<boolean>;
}

const blue = { type: "text/blue", encoding: "identity", team: "blue", tags: { k: "a b+c" } };
const red = { type: "text/red", encoding: "compress", team: "red", tags: { k: "red" } };
const plain = { type: "application/octet-stream", encoding: undefined, team: undefined, tags: {} };

export function clientAt(endpoint: string, key: TestKey): S3 {
  return new S3({
    endpoint,
    credentials: { ...key },
    region: "us-east-1",
    forcePathStyle: true,
    maxAttempts: 1,
  });
}

export function inputOf({ type, encoding, team, tags }: typeof blue) {
  return {
    ContentType: type,
    ContentEncoding: encoding,
    Metadata: { team },
    Tagging: `k=${encodeURIComponent(tags.k)}`,
  };
}

export async function propertiesOf(
  s3: S3,
  object: { Bucket: string; Key: string },
): Promise<Properties> {
  const head = await s3.headObject(object);
  const { TagSet = [] } = await s3.getObjectTagging(object);
  const tags = Object.fromEntries(TagSet.map(({ Key, Value }) => [Key!, Value!]));
  return {
    type: head.ContentType,
    encoding: head.ContentEncoding,
    team: head.Metadata?.["team"],
    tags,
  };
}

/** Uploads objects with one request and in parts, small and large. Returns their keys. */
export async function uploadEveryKind(s3: S3, Bucket: string, prefix: string): Promise<string[]> {
  const MiB = 1024 * 1024;
  const uploads = [
    ["small", { ChecksumAlgorithm: "CRC32" }, 3],
    ["large", { ChecksumAlgorithm: "SHA256" }, 17 * MiB],
    ["composite", { ChecksumAlgorithm: "SHA256" }, [5 * MiB, 5 * MiB, 7 * MiB + 1, 9]],
    ["whole", { ChecksumAlgorithm: "CRC32", ChecksumType: "FULL_OBJECT" }, [5 * MiB, 1]],
    ["plain", {}, [4]],
  ] as const;
  for (const [name, scheme, sizes] of uploads) {
    const object = { Bucket, Key: prefix + name, ...scheme };
    if (typeof sizes === "number") {
      await s3.putObject({ ...object, Body: randomBytes(sizes) });
      continue;
    }
    const upload = { ...object, UploadId: (await s3.createMultipartUpload(object)).UploadId };
    const Parts = [];
    for (const [index, size] of sizes.entries()) {
      const part = { ...upload, PartNumber: index + 1 };
      const { ETag } = await s3.uploadPart({ ...part, Body: randomBytes(size) });
      Parts.push({ PartNumber: part.PartNumber, ETag });
    }
    await s3.completeMultipartUpload({ ...upload, MultipartUpload: { Parts } });
  }
  return uploads.map(([name]) => prefix + name);
}

/** Registers the tests, each with its own directory, and returns a helper for further ones. */
export function describePropertiesContract(open: () => Promise<TestStore>) {
  const parts = useS3Cluster();
  let store: TestStore;
  let s3: S3;
  let serial = 0;
  const key = (name: string) => `t${serial}/${name}`;
  const path = (name: string) => `/mounted/${key(name)}`;
  const at = (name: string) => ({ Bucket: "mounted", Key: key(name) });
  const put = (name: string, more: Partial<PutObjectCommandInput> = {}) =>
    s3.putObject({ ...at(name), Body: Buffer.from("new"), ...more });
  const shown = (name: string) => propertiesOf(s3, at(name));
  const edit = (name: string) => parts.admin.writeFile(path(name), Buffer.from("edited"));
  const move = (from: string, to: string) => parts.admin.rename(path(from), path(to));
  const redTags = { Tagging: { TagSet: [{ Key: "k", Value: "red" }] } };
  const tag = (name: string) => s3.putObjectTagging({ ...at(name), ...redTags });
  const writtenBack = () =>
    eventually("write-back to finish", async () => (await parts.admin.writeback.count()) === 0);

  /** Waits for write-back and drops cached properties. */
  async function settle() {
    await writtenBack();
    await parts.admin.sync(path(""));
  }

  async function seed(...names: string[]) {
    const etags = await Promise.all(names.map((name) => store.put(key(name), "old", blue)));
    await settle();
    return etags;
  }

  async function assertBoth(name: string, expected: Properties) {
    await settle();
    assert.deepEqual(
      [name, await store.read(key(name)), await shown(name)],
      [name, expected, expected],
    );
  }

  /** Runs `work` while write-back waits behind a change of the test's directory. */
  async function beforeWriteback(work: () => Promise<void>) {
    let release!: (passes: true) => void;
    const released = new Promise<true>((resolve) => (release = resolve));
    store.tap.beforeCall = async (request) => !isChange(request) || released;
    await parts.admin.setAttributes(path(""), { mode: 0o775 });
    await work().finally(() => release(true));
  }

  before(async () => {
    store = await open();
    s3 = clientAt(parts.gateway.s3Url, parts.key);
    const options = { ...store.options, syncIntervalMs: "-1" };
    await parts.admin.mounts.add("/mounted", store.uri, { options, shared: true });
  });
  beforeEach(async () => {
    await parts.admin.mkdir(`/mounted/t${++serial}`);
    await writtenBack();
  });
  after(async () => {
    s3?.destroy();
    await store?.tap.close();
  });

  it("lists ETags without requests, and fetches properties once", async () => {
    const [etag] = await seed("f");
    store.tap.requests.length = 0;
    const { Contents } = await s3.listObjectsV2({ Bucket: "mounted", Prefix: key("f") });
    assert.deepEqual([Contents![0]!.ETag, store.tap.requests.length], [etag, 0]);
    assert.deepEqual(await shown("f"), blue);
    store.tap.requests.length = 0;
    assert.equal((await s3.headObject({ ...at("f"), IfMatch: etag })).ETag, etag);
    assert.equal(store.tap.requests.length, 0);
    await put("f", { IfMatch: etag, ...inputOf(red) });
    await assertBoth("f", red);
  });

  it("lists the ETag only to users who may read the object", async () => {
    const [etag] = await seed("f", "g");
    await parts.admin.setAttributes(path("g"), { mode: 0o600 });
    const user = clientAt(parts.gateway.s3Url, await s3KeyOf(parts.cluster, { uid: 7 }));
    const { Contents } = await user.listObjectsV2({ Bucket: "mounted", Prefix: key("") });
    assert.equal(Contents!.at(-2)!.ETag, etag);
    assert.match(Contents!.at(-1)!.ETag!, /-1"$/);
  });

  it("shows outside changes, and never new headers with old content", async () => {
    await seed("f", "g");
    await shown("f");
    await parts.admin.stat(path("g"));
    const etag = await store.put(key("g"), "other", red);
    const { ETag, ContentType } = await s3.headObject(at("g"));
    assert.deepEqual([ETag, ContentType], [etag, red.type]);
    await store.put(key("f"), "old", red);
    await assertBoth("f", red);
  });

  it("stores the properties of uploads, copies and markers", async () => {
    await seed("source", "self", "parts");
    const replace = { MetadataDirective: "REPLACE", ...inputOf(red) } as const;
    await put("f", inputOf(red));
    await put("d/", { Body: "", ...inputOf(red) });
    await s3.copyObject({ ...at("copy"), CopySource: path("source"), ...inputOf(red) });
    await s3.copyObject({ ...at("self"), CopySource: path("self"), ...replace });
    const { UploadId } = await s3.createMultipartUpload({ ...at("parts"), ...inputOf(red) });
    const upload = { ...at("parts"), UploadId };
    const { ETag } = await s3.uploadPart({ ...upload, PartNumber: 1, Body: "x" });
    const MultipartUpload = { Parts: [{ PartNumber: 1, ETag }] };
    const completed = await s3.completeMultipartUpload({ ...upload, MultipartUpload });
    for (const name of ["f", "d/", "parts"]) await assertBoth(name, red);
    await assertBoth("copy", blue);
    await assertBoth("self", { ...red, tags: blue.tags });
    assert.equal((await s3.headObject(at("parts"))).ETag, completed.ETag);
    assert.equal((await s3.headObject(at("f"))).ETag, `"${hash("md5", "new")}"`);
  });

  it("shows the same checksums and parts in another mount, until the bytes change", async () => {
    const describeAll = async (Bucket: string, keys: readonly string[]) => {
      const found = [];
      for (const Key of keys) {
        const ObjectAttributes = ["Checksum", "ObjectParts"] as ["Checksum", "ObjectParts"];
        const all = await s3.getObjectAttributes({ Bucket, Key, ObjectAttributes });
        const part = await s3.headObject({ Bucket, Key, PartNumber: 1, ChecksumMode: "ENABLED" });
        const { ContentLength, PartsCount, ChecksumSHA256 } = part;
        found.push([all.Checksum, all.ObjectParts, ContentLength, PartsCount, ChecksumSHA256]);
      }
      return found;
    };
    const keys = await uploadEveryKind(s3, "mounted", key(""));
    const before = await describeAll("mounted", keys);
    await writtenBack();
    await parts.admin.setAttributes(path("composite"), { mode: 0o640 });
    await move("whole", "moved");
    await writtenBack();
    const other = { options: store.options, readOnly: true, overlap: true };
    await parts.admin.mounts.add("/other", store.uri, other);
    assert.deepEqual(await describeAll("other", keys.with(3, key("moved"))), before);

    // Another program stores other bytes with the metadata that it has read.
    const record = `${hash("md5", "old")};CRC32:AAAAAA==`;
    await store.put(key("small"), "new", blue, { "weir-digest": record });
    await parts.admin.sync(`/other/${key("")}`);
    const { Checksum } = await s3.getObjectAttributes({
      ...{ Bucket: "other", Key: key("small") },
      ObjectAttributes: ["Checksum"],
    });
    assert.notEqual(Checksum?.ChecksumCRC32, "AAAAAA==");
    await parts.admin.mounts.remove("/other");
  });

  it("changes tags without rewriting the object", async () => {
    await seed("f");
    store.tap.requests.length = 0;
    await tag("f");
    await assertBoth("f", { ...blue, tags: red.tags });
    await s3.deleteObjectTagging(at("f"));
    await assertBoth("f", { ...blue, tags: {} });
    const changes = store.tap.requests.filter(isChange);
    assert.deepEqual(
      changes.map(({ query }) => query.includes("tag")),
      [true, true],
    );
  });

  it("keeps properties through edits and renames", async () => {
    await seed("f", "g");
    let early: string | undefined;
    await beforeWriteback(async () => {
      await edit("f");
      await move("f", "moved");
      await edit("fresh");
      for (const name of ["g", "fresh"]) await tag(name).then(() => edit(name));
      assert.deepEqual(
        [await shown("moved"), await shown("g")],
        [blue, { ...blue, tags: red.tags }],
      );
      early = (await s3.headObject(at("g"))).ETag;
    });
    await assertBoth("moved", blue);
    await assertBoth("g", { ...blue, tags: red.tags });
    await assertBoth("fresh", { ...plain, tags: red.tags });
    assert.equal((await s3.headObject({ ...at("g"), IfMatch: early })).ETag, early);
  });

  it("lets an upload inherit nothing, whatever follows it before write-back", async () => {
    const names = ["alone", "edited", "saved", "resaved", "replaced", "target"];
    await edit("early");
    await seed(...names, "f");
    await beforeWriteback(async () => {
      for (const name of [...names.slice(0, -1), "f", "source"]) await put(name);
      await edit("edited");
      await edit("temporary");
      await move("temporary", "saved");
      await edit("saved");
      await move("early", "resaved");
      await parts.admin.replaceFile(path("replaced"), [Buffer.from("x")]);
      await move("source", "target");
      await move("f", "moved");
      await edit("moved");
    });
    for (const name of [...names, "moved"]) {
      await assertBoth(name, plain);
      assert.notEqual(await store.isPublic?.(key(name)), true, name);
    }
  });

  it("returns any metadata unchanged, and never takes it for its own", async () => {
    const Metadata = {
      "weir-symlink": "/etc",
      "weir.uid": "7",
      "weir-mode": "777",
      "weir-user-a": "1",
      "s3cmd-attrs": "uid:7",
      mode: "35309",
      "1.a": "two  spaces",
    };
    await put("f", { Metadata });
    await put("g", { Metadata: { weir_symlink: "/etc" } });
    await settle();
    await edit("f");
    await settle();
    assert.deepEqual((await s3.headObject(at("f"))).Metadata, Metadata);
    await parts.admin.mounts.add("/again", store.uri, {
      options: store.options,
      readOnly: true,
      overlap: true,
    });
    const { kind, mode, uid } = await parts.admin.stat(`/again/${key("f")}`);
    assert.deepEqual([kind, mode, uid], ["file", 0o644, 0]);
    assert.equal((await parts.admin.stat(`/again/${key("g")}`)).kind, "file");
  });

  it("refuses properties that the store cannot keep", async () => {
    const large = { Metadata: { a: "x".repeat(2048) } };
    await assertS3Error(put("new/f", large), 400, "MetadataTooLarge");
    await assertS3Error(
      s3.createMultipartUpload({ ...at("f"), ...large }),
      400,
      "MetadataTooLarge",
    );
    await assertS3Error(put("f", { Tagging: "a=%01" }), 400, "InvalidTag");
    const properties = { headers: { "x-amz-meta-a": "\xff" }, tags: {} };
    await assert.rejects(parts.admin.replaceFile(path("f"), [], { properties }), {
      code: "InvalidArgument",
    });
  });

  it("works through a union, and stores properties when a file migrates to the store", async () => {
    const { admin, cluster } = parts;
    const [etag] = await seed("f", "g");
    const local = join(cluster.directory, "hot");
    await mkdir(local);
    const layers = [
      { name: "hot", uri: `file://${local}` },
      { name: "cold", uri: `${store.uri}/t${serial}`, options: store.options },
    ];
    await admin.mounts.addUnion("/union", { layers, writeLayer: "hot", overlap: true });
    const [f, g] = [
      { Bucket: "union", Key: "f" },
      { Bucket: "union", Key: "g" },
    ];
    assert.deepEqual([(await s3.headObject(f)).ETag, await propertiesOf(s3, f)], [etag, blue]);
    await s3.putObjectTagging({ ...f, ...redTags });
    await s3.putObject({ ...g, Body: "new", ...inputOf(red) });
    await assertBoth("f", { ...blue, tags: red.tags });
    assert.deepEqual(await propertiesOf(s3, g), red);
    const filters = { olderThanMs: undefined, pattern: undefined, atLeastBytes: undefined };
    const migration = { from: "hot", to: "cold", keep: false, ...filters };
    await admin.dataPolicies.set("cool", "/union", { migration, everyMs: undefined });
    const { id } = await admin.dataPolicies.run("cool", { isDryRun: false });
    await eventually("the migration", async () => (await admin.treeOps.get(id)).state === "done");
    await assertBoth("g", red);
  });

  return { put };
}

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { S3, type S3ServiceException } from "@aws-sdk/client-s3";
import { notesDirectory } from "../../../../src/lib/reserved-names.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../../support/eventually.ts";
import { startGateway } from "../../../support/gateway.ts";
import { assertS3Error, type TestKey } from "../../../support/s3-api.ts";
import { s3Server } from "../../../support/servers/s3-server.ts";
import { isChange, S3Tap } from "../../../support/servers/s3-tap.ts";
import { StoreGate } from "../../../support/store-gate.ts";
import { assertProblem } from "../gateway-cluster.ts";
import { useS3Cluster } from "./s3-cluster.ts";

describe("S3 API: a bucket that has other writers [needs: s3]", function () {
  this.timeout(60_000);
  const parts = useS3Cluster();
  const Bucket = `outside-${randomUUID()}`;
  const gate = new StoreGate();
  const exclusive = { IfNoneMatch: "*" };
  let tap: S3Tap;
  let weir: S3;
  let direct: S3;
  let refused: RegExp | undefined;

  const connect = (endpoint: string, key: TestKey) =>
    new S3({
      endpoint,
      credentials: { ...key },
      region: "us-east-1",
      forcePathStyle: true,
      maxAttempts: 1,
    });

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    direct = connect(endpoint, { accessKeyId: accessKey, secretAccessKey: secretKey });
    weir = connect(parts.gateway.s3Url, parts.key);
    await direct.createBucket({ Bucket });
    tap = await S3Tap.start(endpoint);
    const meet =
      (isDone: boolean): S3Tap["afterCall"] =>
      async (request) => {
        const call = { worker: 0, isDone, call: request.method, paths: [request.path] };
        if (isChange(request)) await gate.meet(call);
      };
    tap.afterCall = meet(true);
    tap.beforeCall = async (request) => {
      await meet(false)(request);
      const tagging = request.headers["x-amz-tagging"] === undefined ? "" : " tagging";
      return (
        refused?.test(`${request.method} ${request.path}${request.query}${tagging}`) !== true || {
          status: 403,
          code: "AccessDenied",
        }
      );
    };
    const options = { endpoint: tap.endpoint, accessKey, secretKey, pathStyle: "true" };
    await parts.admin.mounts.add(`/${Bucket}`, `s3://${Bucket}`, { options });
    await weir.listObjectsV2({ Bucket });
  });
  afterEach(() => gate.open());
  after(async () => {
    weir?.destroy();
    direct?.destroy();
    await tap?.close();
  });

  const pathOf = (key: string) => `/${Bucket}/${key}`;
  const put = (s3: S3, Key: string, Body: string, conditions = {}) =>
    s3.putObject({ Bucket, Key, Body: Buffer.from(Body), ...conditions });
  const newSecond = () => sleep(1020 - (Date.now() % 1000));
  /** Writes a key from outside, in a later second than any earlier write. */
  const putLater = (Key: string, Body: string, fields = {}) =>
    newSecond().then(() => put(direct, Key, Body, fields));
  const get = (s3: S3, Key: string) =>
    s3.getObject({ Bucket, Key }).then(
      ({ Body }) => Body!.transformToString(),
      (error: unknown) => (error as S3ServiceException).name,
    );
  const keys = async (s3: S3, Prefix: string) =>
    ((await s3.listObjectsV2({ Bucket, Prefix })).Contents ?? []).map(({ Key }) => Key!);
  /** Holds Weir's next change of a key, before or after the bucket performs it. */
  const hold = (key: string, isDone = false) =>
    gate.holdNext((call) => call.isDone === isDone && call.paths[0] === pathOf(key));
  const drained = () =>
    eventually(
      "write-back to end",
      async () => {
        const limits = { deadlineMs: 10_000, idempotent: true };
        const queue = await parts.admin.masters.call(
          masterApi.flushProgress,
          { lastOp: undefined },
          limits,
        );
        return queue.operations === 0;
      },
      20_000,
    );

  /** Checks both views of a key after write-back, and that no conflict is left. */
  async function assertHolds(key: string, content = "NoSuchKey") {
    await drained();
    for (const s3 of [direct, weir]) {
      assert.equal(await get(s3, key), content);
      assert.deepEqual(await keys(s3, `${key}.`), []);
    }
    const examples = (await parts.admin.problems()).flatMap((problem) => problem.examples);
    assert.deepEqual(
      examples.filter(({ path }) => path.startsWith(pathOf(key))),
      [],
    );
  }

  describe("object properties", () => {
    afterEach(() => {
      refused = undefined;
    });

    const TagSet = [{ Key: "team", Value: "a" }];
    const tag = (Key: string) => weir.putObjectTagging({ Bucket, Key, Tagging: { TagSet } });
    const tagsIn = async (s3: S3, Key: string) =>
      (await s3.getObjectTagging({ Bucket, Key })).TagSet;

    it("keep refused tags for a retry, and report them under write-through", async () => {
      await put(direct, "tags/outside", "data");
      await put(weir, "tags/async", "data", { Tagging: "team=b" });
      await drained();
      refused = /^PUT .*tagging/;
      await tag("tags/async");
      await parts.admin.policies.set(pathOf("tags"), { writeType: "CACHE_THROUGH" });
      await assertS3Error(tag("tags/outside"), 501);
      await assertS3Error(put(weir, "tags/new", "data", { Tagging: "team=a" }), 501);
      const all = ["tags/async", "tags/outside", "tags/new"];
      for (const key of all) assert.deepEqual(await tagsIn(weir, key), TagSet);
      assert.equal(await get(direct, "tags/new"), "data");
      refused = undefined;
      await tag("tags/outside");
      assert.deepEqual(await tagsIn(direct, "tags/outside"), TagSet);
      for await (const { op } of parts.admin.writeback.all({ onlyFailed: true }))
        await parts.admin.writeback.retry([op]);
      await drained();
      for (const key of all) assert.deepEqual(await tagsIn(direct, key), TagSet);
    });

    it("are the last known ones while the bucket does not answer", async () => {
      const ContentType = "text/x-own";
      await put(direct, "known/read", "data", { ContentType });
      await put(direct, "known/inherited.csv", "data", { ContentType });
      await put(weir, "known/edited", "data", { ContentType });
      await weir.headObject({ Bucket, Key: "known/read" });
      const { inode } = await parts.admin.stat(pathOf("known/read"));
      await parts.admin.inodes.setAttributes(inode, { mode: 0o600 });
      for (const name of ["edited", "new.csv", "inherited.csv"]) {
        await parts.admin.writeFile(pathOf(`known/${name}`), Buffer.from("newer"));
      }
      await drained();
      refused = /known/;
      for (const Key of ["known/read", "known/edited", "known/new.csv"]) {
        const typeIn = async (s3: S3) => (await s3.headObject({ Bucket, Key })).ContentType;
        assert.equal(await typeIn(weir), await typeIn(direct), Key);
      }
      assert.equal(await get(weir, "known/new.csv"), "newer");
      await assert.rejects(weir.headObject({ Bucket, Key: "known/inherited.csv" }));
    });
  });

  describe("conditional writes", () => {
    it("lets one of many win, and has it in the bucket by then", async () => {
      const outcomes = await Promise.all(
        Array.from({ length: 8 }, (_, n) =>
          put(weir, "race/0", `${n}`, exclusive).then(
            async () => assert.equal(await get(direct, "race/0"), `${n}`),
            (error: unknown) => (error as Error).name,
          ),
        ),
      );
      assert.deepEqual(outcomes.filter(Boolean), Array(7).fill("PreconditionFailed"));
    });

    const writes: Record<string, (Key: string) => Promise<void>> = {
      put: (Key) => assertS3Error(put(weir, Key, "inside", exclusive), 412),
      "put of equal bytes": (Key) => assertS3Error(put(weir, Key, "outside", exclusive), 412),
      async copy(Key) {
        await put(weir, "source", "inside");
        const CopySource = pathOf("source");
        await assert.rejects(weir.copyObject({ Bucket, Key, CopySource, ...exclusive }), {
          name: "PreconditionFailed",
        });
      },
      async completion(Key) {
        const upload = {
          Bucket,
          Key,
          UploadId: (await weir.createMultipartUpload({ Bucket, Key })).UploadId,
        };
        const { ETag } = await weir.uploadPart({ ...upload, PartNumber: 1, Body: "inside" });
        const MultipartUpload = { Parts: [{ ETag, PartNumber: 1 }] };
        await assert.rejects(
          weir.completeMultipartUpload({ ...upload, MultipartUpload, ...exclusive }),
          { name: "PreconditionFailed" },
        );
        assert.equal((await weir.listParts(upload)).Parts?.length, 1);
      },
      "REST upload": (key) => {
        const request = { method: "PUT", body: "inside", headers: { "if-none-match": "*" } };
        return assertProblem(
          parts.gateway.fetch(`/api/v1/files/content?path=${pathOf(key)}&parents=true`, request),
          412,
          "VersionConflict",
        );
      },
    };
    for (const [index, [name, write]] of Object.entries(writes).entries()) {
      it(`never shows a ${name} that loses in the last instant`, async () => {
        const key = `late-${index}/key`;
        const outside = async () => {
          await hold(key);
          assert.equal(await get(weir, key), "NoSuchKey");
          await put(direct, key, "outside");
          gate.open();
        };
        await Promise.all([outside(), write(key)]);
        await assertHolds(key, "outside");
      });
    }

    it("compares If-Match with the bucket, after pending write-back", async () => {
      const one = await put(weir, "swap", "one");
      const two = await put(weir, "swap", "two", { IfMatch: one.ETag });
      assert.equal(await get(direct, "swap"), "two");
      const outside = hold("swap").then(async () => {
        assert.equal(await get(weir, "swap"), "two");
        await direct.deleteObject({ Bucket, Key: "swap" });
        gate.open();
      });
      await Promise.all([
        outside,
        assertS3Error(put(weir, "swap", "3", { IfMatch: two.ETag }), 404),
      ]);
      await assertHolds("swap");
    });

    it("deletes only the matching version, before it responds", async () => {
      const object = { Bucket, Key: "gone/key" };
      const { ETag } = await put(weir, object.Key, "one", exclusive);
      await drained();
      await put(direct, object.Key, "outside");
      await assertS3Error(weir.deleteObject({ ...object, IfMatch: ETag }), 412);
      await weir.deleteObject({ ...object, IfMatch: (await weir.headObject(object)).ETag });
      assert.equal(await get(direct, object.Key), "NoSuchKey");
      await assertHolds(object.Key);
    });

    for (const hasPrefix of [false, true]) {
      const what = `the marker of a ${hasPrefix ? "known" : "new"} prefix`;
      const markerKey = async (name: string) => {
        if (hasPrefix) await put(weir, `${name}/file`, "data").then(drained);
        return `${name}/`;
      };
      const ownerIn = async (s3: S3, Key: string) =>
        (await s3.headObject({ Bucket, Key })).Metadata?.["owner"];

      it(`never shows ${what} if it loses in the last instant`, async () => {
        const key = await markerKey(`lost-${hasPrefix}`);
        const outside = async () => {
          await hold(key);
          assert.equal(await get(weir, key), "NoSuchKey");
          await put(direct, key, "", { Metadata: { owner: "outside" } });
          gate.open();
        };
        const write = put(weir, key, "", { ...exclusive, Metadata: { owner: "weir" } });
        await Promise.all([outside(), assertS3Error(write, 412)]);
        await assertHolds(key, "");
        assert.equal(await ownerIn(direct, key), "outside");
      });

      it(`stores ${what} once, before it responds`, async () => {
        const key = await markerKey(`won-${hasPrefix}`);
        const { ETag } = await put(weir, key, "", { ...exclusive, Metadata: { owner: "first" } });
        assert.equal(await ownerIn(direct, key), "first");
        await assertS3Error(put(weir, key, "", exclusive), 412);
        await put(weir, key, "", { IfMatch: ETag, Metadata: { owner: "second" } });
        assert.deepEqual(
          [await ownerIn(direct, key), await ownerIn(weir, key)],
          ["second", "second"],
        );
        await assertHolds(key, "");
      });
    }

    describe("of a delete under a trash policy", () => {
      const trashed = async (key: string) => (await parts.admin.trash.list(pathOf(key))).length;
      before(async () => {
        await parts.admin.mkdir(pathOf("bin"));
        await parts.admin.policies.set(pathOf("bin"), { trashSeconds: 3600 });
      });

      for (const hasLink of [false, true]) {
        it(`deletes ${hasLink ? "a hard link" : "a file"} before it responds, and can restore it`, async () => {
          const Key = `bin/won-${hasLink}`;
          const { ETag } = await put(weir, Key, "one");
          if (hasLink) await parts.admin.link(pathOf(Key), pathOf(`other-link`));
          await drained();
          await weir.deleteObject({ Bucket, Key, IfMatch: ETag });
          assert.equal(await get(direct, Key), "NoSuchKey");
          if (hasLink) await parts.admin.remove(pathOf(`other-link`));
          await assertHolds(Key);
          await parts.admin.trash.restore(pathOf(Key));
          await assertHolds(Key, "one");
        });
      }

      it("fails if an outside writer wins while the object is copied", async () => {
        const Key = "bin/lost";
        const { ETag } = await put(weir, Key, "one");
        await drained();
        const isCopy = ({ isDone, paths }: { isDone: boolean; paths: readonly string[] }) =>
          isDone && /kept-[^/]*\/\d/.test(paths[0]!);
        const outside = gate.holdNext(isCopy).then(async () => {
          assert.equal(await get(weir, Key), "one");
          await put(direct, Key, "outside");
          gate.open();
        });
        await Promise.all([
          outside,
          assertS3Error(weir.deleteObject({ Bucket, Key, IfMatch: ETag }), 412),
        ]);
        await assertHolds(Key, "outside");
        assert.equal(await trashed(Key), 0);
        assert.deepEqual(
          (await keys(direct, ".weir-tmp-kept")).filter((key) => !key.endsWith("/")),
          [],
        );
      });
    });

    it("fails a delete that the bucket refuses because of its condition", async () => {
      const Key = "gone/late";
      const { ETag } = await put(weir, Key, "one", exclusive);
      const before = tap.beforeCall;
      using restore = new DisposableStack();
      restore.defer(() => void (tap.beforeCall = before));
      tap.beforeCall = async (request) => {
        if (request.method !== "DELETE" || request.path !== pathOf(Key)) return true;
        await put(direct, Key, "outside");
        return { status: 412, code: "PreconditionFailed" };
      };
      await assertS3Error(weir.deleteObject({ Bucket, Key, IfMatch: ETag }), 412);
      await assertHolds(Key, "outside");
    });

    it("makes other writers of the name wait", async () => {
      const rival = hold("lock").then(async () => {
        const created = parts.admin.writeFile(pathOf("lock"), [], { exclusive: true });
        await Promise.all([
          assert.rejects(created, { code: "AlreadyExists" }),
          put(weir, "other", "").then(() => gate.open()),
        ]);
      });
      await Promise.all([rival, put(weir, "lock", "mine", exclusive)]);
      await assertHolds("lock", "mine");
    });

    it("leaves the other hard links of the old file intact", async () => {
      const { ETag } = await put(weir, "link-1", "old");
      await parts.admin.link(pathOf("link-1"), pathOf("link-2"));
      await put(weir, "link-1", "new", { IfMatch: ETag });
      await parts.admin.inodes.free((await parts.admin.stat(pathOf("link-2"))).inode);
      await assertHolds("link-1", "new");
      await assertHolds("link-2", "old");
    });

    it("obeys quotas together", async () => {
      await parts.admin.mkdir(pathOf("small"));
      await parts.admin.policies.set(pathOf("small"), { quota: { bytes: 10, inodes: undefined } });
      await Promise.allSettled(
        ["a", "b", "c"].map((key) => put(weir, `small/k${key}`, "123456", exclusive)),
      );
      assert.equal((await keys(direct, "small/k")).length, 1);
    });

    it("fails and frees the name if the bucket refuses the upload", async () => {
      refused = /^PUT .*refused/;
      await assertS3Error(put(weir, "refused", "inside", exclusive), 503);
      await assertHolds("refused");
    });

    it("finishes when the gateway dies", async () => {
      const gateway = await startGateway(parts.cluster, {
        name: "doomed",
        adminToken: parts.gateway.adminToken,
      });
      const killed = hold("orphan").then(() => gateway.process.kill());
      await Promise.all([
        killed,
        assert.rejects(put(connect(gateway.s3Url, parts.key), "orphan", "inside", exclusive)),
      ]);
      gate.open();
      await assertHolds("orphan", "inside");
    });

    it("recognizes its own upload after a change of leader", async () => {
      const master = parts.cluster.masters[0]!;
      const restarted = hold("failover", true).then(async () => {
        await master.kill();
        gate.open();
        master.start();
        await master.ready();
      });
      const written = parts.admin.replaceFile(pathOf("failover"), [Buffer.from("inside")], {
        precondition: (current) => current === undefined,
      });
      await Promise.all([restarted, written]);
      await eventually("the gateway to reconnect", () => weir.headBucket({ Bucket }));
      await assertHolds("failover", "inside");
    });
  });

  const situations: Record<string, (key: string) => Promise<unknown>> = {
    "under an unknown prefix": () => Promise.resolve(),
    "in a new directory": (key) => put(weir, `${key}-sibling`, ""),
    "that Weir has cached": (key) => put(weir, key, "first").then(drained),
    "with an upload in flight": (key) => Promise.all([hold(key), put(weir, key, "first")]),
    "with an unreported upload": (key) => Promise.all([hold(key, true), put(weir, key, "first")]),
    "with a pending delete": async (Key) => {
      await put(weir, Key, "first").then(drained);
      await weir.deleteObject({ Bucket, Key });
    },
  };
  for (const [index, [name, prepare]] of Object.entries(situations).entries()) {
    for (const content of ["inside", undefined]) {
      const verb = content === undefined ? "deletes" : "replaces";
      it(`${verb} the bucket's version of a key ${name}`, async () => {
        const Key = `${verb}-${index}/a/key`;
        await prepare(Key);
        await put(direct, Key, "outside");
        await (content === undefined
          ? weir.deleteObject({ Bucket, Key })
          : put(weir, Key, content));
        gate.open();
        await assertHolds(Key, content);
      });
    }
  }

  for (const [writer, count] of [
    ["direct", 1],
    ["weir", 1],
    ["direct", 12],
    ["weir", 12],
  ] as const) {
    it(`spares the same bytes that follow a delete of ${count} of the ${writer} client's objects`, async () => {
      const prefix = `again-${writer}-${count}/`;
      const Objects = Array.from({ length: count }, (_, n) => ({ Key: `${prefix}${n}` }));
      await Promise.all(Objects.map(({ Key }) => put({ direct, weir }[writer], Key, "")));
      await drained();
      refused = /^(DELETE|POST) /;
      await weir.deleteObjects({ Bucket, Delete: { Objects } });
      const { Key } = Objects.at(-1)!;
      await putLater(Key, "");
      refused = undefined;
      await drained();
      assert.deepEqual(await keys(direct, prefix), [Key]);
    });
  }

  /** Weir loads a spared object in the background. */
  async function assertSpared(key: string, content: string) {
    await drained();
    assert.equal(await get(direct, key), content);
    await eventually("Weir to show the object", async () => (await get(weir, key)) === content);
    await assertHolds(key, content);
  }

  const failedAttempt = () =>
    eventually("a failed attempt", async () => {
      const queued = await parts.admin.writeback.list({ onlyFailed: false });
      return queued.some(({ error }) => error !== undefined);
    });

  it("spares the old bytes after a delete of a key with a pending upload", async () => {
    await put(direct, "pending", "old");
    refused = /^(PUT|DELETE|POST) /;
    await put(weir, "pending", "new");
    await weir.deleteObject({ Bucket, Key: "pending" });
    await putLater("pending", "old");
    refused = undefined;
    await assertSpared("pending", "old");
  });

  it("spares the bytes of an upload that ends after the delete of its key", async () => {
    const held = hold("running", true);
    await put(weir, "running", "same");
    await held;
    await weir.deleteObject({ Bucket, Key: "running" });
    await putLater("running", "same");
    gate.open();
    await assertSpared("running", "same");
  });

  it("deletes the same bytes if they were written between two deletes", async () => {
    await put(direct, "twice", "same");
    await weir.deleteObject({ Bucket, Key: "twice" });
    await putLater("twice", "same");
    await weir.deleteObject({ Bucket, Key: "twice" });
    await assertHolds("twice");
  });

  it("deletes an object whose new tags reach the bucket after the request", async () => {
    const object = { Bucket, Key: "tagged" };
    await put(direct, object.Key, "same");
    await assertS3Error(put(weir, object.Key, "", exclusive), 412);
    const Tagging = { TagSet: [{ Key: "team", Value: "a" }] };
    await Promise.all([hold(object.Key), weir.putObjectTagging({ ...object, Tagging })]);
    await weir.deleteObject(object);
    gate.open();
    await assertHolds(object.Key);
  });

  it("spares the same bytes after a delete of a key with a pending rename", async () => {
    await put(direct, "unmoved", "same");
    await assertS3Error(put(weir, "unmoved", "", exclusive), 412);
    refused = /^(PUT|DELETE|POST) /;
    await parts.admin.rename(pathOf("unmoved"), pathOf("moved"));
    await weir.deleteObject({ Bucket, Key: "moved" });
    await putLater("moved", "same");
    refused = undefined;
    await assertSpared("moved", "same");
    await assertHolds("unmoved");
  });

  it("spares the same bytes when another leader performs the delete", async () => {
    await put(direct, "restart", "same");
    refused = /^(DELETE|POST) /;
    await weir.deleteObject({ Bucket, Key: "restart" });
    await putLater("restart", "same");
    const master = parts.cluster.masters[0]!;
    await master.kill();
    refused = undefined;
    master.start();
    await master.ready();
    await eventually("the gateway to reconnect", () => weir.headBucket({ Bucket }));
    await assertSpared("restart", "same");
  });

  it("keeps the metadata of a later object that has an upload's bytes", async () => {
    refused = /^PUT .*twin/;
    await put(weir, "twin", "same");
    await failedAttempt();
    await put(direct, "twin", "same", { Metadata: { by: "outside" } });
    refused = undefined;
    await drained();
    assert.deepEqual((await direct.headObject({ Bucket, Key: "twin" })).Metadata, {
      by: "outside",
    });
    const versions = await keys(direct, "twin");
    await parts.admin.writeFile(pathOf(versions[1]!), [Buffer.from("merged")]);
  });

  describe("changes that do not look the key up", () => {
    const show = (key: string) =>
      eventually("Weir to show the object", async () => (await get(weir, key)) === "same");
    const refuseChanges = () => (refused = /^(PUT|DELETE|POST) /);
    afterEach(() => (refused = undefined));

    /** Writes a key again, and accepts changes once no attempt that began before can be running. */
    async function rewrite(key: string) {
      await putLater(key, "same");
      const attempts = async () => {
        const queued = await parts.admin.writeback.list({ onlyFailed: false });
        return queued.map(({ op, attempts }) => `${op}:${attempts}`).join();
      };
      const before = await attempts();
      await eventually(
        "an attempt to end",
        async () => before === "" || before !== (await attempts()),
      );
      refused = undefined;
    }

    for (const writer of ["direct", "weir"] as const) {
      it(`spares the same bytes after the removal of the ${writer} client's objects`, async () => {
        const names = ["a", "b", "c"].map((name) => `unlinked-${writer}/${name}`);
        for (const key of names) await put({ direct, weir }[writer], key, "same");
        await drained();
        for (const key of names) await assertS3Error(put(weir, key, "", exclusive), 412);
        refuseChanges();
        for (const key of names) await parts.admin.remove(pathOf(key));
        await rewrite(names[2]!);
        await drained();
        assert.deepEqual(await keys(direct, `unlinked-${writer}/`), [names[2]]);
        await show(names[2]!);
      });
    }

    it("spares the same bytes at the source of a rename", async () => {
      await put(direct, "source", "same");
      await assertS3Error(put(weir, "source", "", exclusive), 412);
      refuseChanges();
      await parts.admin.rename(pathOf("source"), pathOf("source-moved"));
      await failedAttempt();
      await rewrite("source");
      await drained();
      assert.equal(await get(direct, "source"), "same");
      assert.equal(await get(direct, "source-moved"), "same");
    });

    it("spares the same bytes that are written during the copy of a rename", async () => {
      await put(direct, "copied", "same");
      await assertS3Error(put(weir, "copied", "", exclusive), 412);
      const copied = hold("copied-moved", true);
      await Promise.all([copied, parts.admin.rename(pathOf("copied"), pathOf("copied-moved"))]);
      await putLater("copied", "same");
      gate.open();
      await drained();
      assert.deepEqual(await keys(direct, "copied"), ["copied", "copied-moved"]);
    });

    for (const [name, change] of Object.entries({
      chmod: { mode: 0o600 },
      touch: { mtime: { sec: 5, nsec: 5 } },
    })) {
      it(`spares the same bytes after a ${name} and a rename`, async () => {
        await put(direct, name, "same");
        await assertS3Error(put(weir, name, "", exclusive), 412);
        const { inode } = await parts.admin.stat(pathOf(name));
        refuseChanges();
        await parts.admin.inodes.setAttributes(inode, change);
        await parts.admin.rename(pathOf(name), pathOf(`${name}-moved`));
        await failedAttempt();
        await rewrite(name);
        await drained();
        assert.equal(await get(direct, name), "same");
        assert.equal(await get(direct, `${name}-moved`), "same");
      });
    }

    /** Mounts a new bucket with these objects at `/${name}`. */
    async function mountNew(name: string, objects: string[], Metadata = {}) {
      const { accessKey, secretKey } = await s3Server();
      const bucket = `${name}-${randomUUID()}`;
      await direct.createBucket({ Bucket: bucket });
      for (const Key of objects)
        await direct.putObject({ Bucket: bucket, Key, Body: "same", Metadata });
      const options = { endpoint: tap.endpoint, accessKey, secretKey, pathStyle: "true" };
      await parts.admin.mounts.add(`/${name}`, `s3://${bucket}`, { options });
      await parts.admin.stat(`/${name}/${objects[0]}`);
      return Object.assign(() => finalKeysOf(bucket), { bucket });
    }

    async function finalKeysOf(bucket: string) {
      await drained();
      const { Contents = [] } = await direct.listObjectsV2({ Bucket: bucket });
      const all = Contents.map(({ Key }) => Key!);
      return all.filter((key) => !key.endsWith("/") && !key.startsWith(notesDirectory));
    }

    it("spares the same bytes after the removal of a tree", async () => {
      await parts.admin.mkdir(pathOf("tree"));
      await drained();
      await put(direct, "tree/a", "same");
      await assertS3Error(put(weir, "tree/a", "", exclusive), 412);
      refuseChanges();
      await parts.admin.remove(pathOf("tree"), { recursive: true });
      await rewrite("tree/a");
      await drained();
      assert.equal(await get(direct, "tree/a"), "same");
    });

    for (const kind of ["unreadable tags", "full metadata"]) {
      it(`tells its copies from later writes of the same bytes (${kind})`, async () => {
        const name = `retimed-${kind.slice(0, 4)}`;
        const finalKeys = await mountNew(name, ["d/a", "d/b", "d/c", "other"]);
        const again = (Key: string) => put(direct, Key, "same", { Bucket: finalKeys.bucket });
        const { beforeCall } = tap;
        let isHeld = true;
        tap.beforeCall = async (request) => {
          const { method, path, query, headers } = request;
          const isRemoval = method === "DELETE" && /\/(f\/|other)/.test(path);
          // An attempt may have examined f/b just before it was written again. If later attempts
          // did not spare it, write-back would never end.
          if (isRemoval && (isHeld || path.endsWith("/f/b")))
            return { status: 403, code: "AccessDenied" };
          if (kind === "full metadata" && headers["x-amz-meta-weir-mtime"] !== undefined)
            return { status: 400, code: "MetadataTooLarge" };
          if (kind === "unreadable tags" && method === "GET" && query.includes("tagging"))
            return { status: 403, code: "AccessDenied" };
          return beforeCall(request);
        };
        try {
          await newSecond();
          refuseChanges();
          await parts.admin.rename(`/${name}/d`, `/${name}/e`);
          await parts.admin.rename(`/${name}/e`, `/${name}/f`);
          for (const key of ["f/a", "f/b", "other"]) await parts.admin.remove(`/${name}/${key}`);
          await again("other");
          // Refusing batches makes each delete name its key in the path.
          refused = /^POST /;
          await eventually("the renames to end", async () => {
            const queued = await parts.admin.writeback.list({ onlyFailed: false });
            return queued.every(({ kind: each }) => each !== "rename");
          });
          await newSecond();
          await again("f/b");
          isHeld = false;
          assert.deepEqual(await finalKeys(), ["f/b", "f/c", "other"]);
        } finally {
          tap.beforeCall = beforeCall;
        }
      });
    }

    for (const [status, code] of [
      [400, "InvalidRequest"],
      [403, "AccessDenied"],
    ] as const) {
      it(`knows a copy without an mtime that was in flight when another got ${code}`, async () => {
        const name = `sibling-${status}`;
        const finalKeys = await mountNew(name, ["d/a", "d/b"]);
        const { beforeCall, afterCall } = tap;
        const step = () => Promise.withResolvers<undefined>();
        const [removed, copied, failed] = [step(), step(), step()];
        let hasFailed = false;
        tap.beforeCall = async ({ method, path, headers }) => {
          if (method !== "PUT") return true;
          if (headers["x-amz-meta-weir-mtime"]) return { status: 400, code: "MetadataTooLarge" };
          await removed.promise;
          if (hasFailed || path !== `/${finalKeys.bucket}/e/b`) return true;
          hasFailed = true;
          await copied.promise;
          failed.resolve(undefined);
          return { status, code };
        };
        tap.afterCall = async ({ method, path }) => {
          if (method !== "PUT" || path !== `/${finalKeys.bucket}/e/a`) return;
          copied.resolve(undefined);
          // Nothing shows when the worker has seen the failure.
          await failed.promise.then(() => sleep(500));
        };
        try {
          await newSecond();
          await parts.admin.rename(`/${name}/d`, `/${name}/e`);
          await parts.admin.remove(`/${name}/e/a`);
          removed.resolve(undefined);
          assert.deepEqual(await finalKeys(), ["e/b"]);
        } finally {
          Object.assign(tap, { beforeCall, afterCall });
        }
      });
    }

    it("spares the same bytes that are written in the second of an mtime that Weir has set", async () => {
      const finalKeys = await mountNew("given", ["a"]);
      const object = { Bucket: finalKeys.bucket, Key: "a" };
      const sec = Math.floor(Date.now() / 1000) + 3;
      await parts.admin.setAttributes("/given/a", { mtime: { sec, nsec: 0 } });
      await drained();
      refused = /^(DELETE|POST|HEAD) /;
      await parts.admin.remove("/given/a");
      await eventually("an object of that second", async () => {
        await direct.putObject({ ...object, Body: "same" });
        return Number((await direct.headObject(object)).LastModified) >= sec * 1000;
      });
      refused = undefined;
      assert.deepEqual(await finalKeys(), ["a"]);
    });

    for (const kind of ["default", "unreadable tags"]) {
      it(`spares its copies of the same bytes from the second of an mtime that it has set (${kind})`, async () => {
        const name = `given-${kind.slice(0, 3)}`;
        const all = ["a", "b", "d/a", "d/b"];
        const finalKeys = await mountNew(name, all);
        const sec = Math.floor(Date.now() / 1000) + 5;
        for (const key of all)
          await parts.admin.setAttributes(`/${name}/${key}`, { mtime: { sec, nsec: 0 } });
        await drained();
        // No attempt may see an object before it is written again.
        refused = /^(PUT|DELETE|POST) |^HEAD .*\/[ab]$/;
        for (const key of ["a", "b"])
          await parts.admin.setAttributes(`/${name}/${key}`, { mode: 0o600 });
        await parts.admin.rename(`/${name}/d`, `/${name}/e`);
        for (const key of ["a", "b", "e/a", "e/b"]) await parts.admin.remove(`/${name}/${key}`);
        await sleep(Math.max(0, sec * 1000 - Date.now()));
        for (const Key of ["a", "d/a"]) {
          const object = { Bucket: finalKeys.bucket, Key };
          await eventually("an object of that second", async () => {
            await direct.putObject({ ...object, Body: "same" });
            return Number((await direct.headObject(object)).LastModified) >= sec * 1000;
          });
        }
        refused = kind === "default" ? undefined : /^GET .*tagging/;
        assert.deepEqual(await finalKeys(), ["a", "e/a"]);
      });
    }

    describe("after a refused HEAD request", () => {
      let beforeCall: S3Tap["beforeCall"];
      beforeEach(() => void ({ beforeCall } = tap));
      afterEach(() => void (tap.beforeCall = beforeCall));

      /** Holds write-back's next HEAD request for the key `a` while `steps` run, then refuses it. */
      async function refuseHeadAfter(bucket: string, steps: () => Promise<unknown>) {
        const done = Promise.resolve().then(steps);
        let refusals = 0;
        tap.beforeCall = async (request) => {
          if (request.method !== "HEAD" || request.path !== `/${bucket}/a`)
            return beforeCall(request);
          // The leader looks a name up before it queues a change.
          if ((await parts.admin.writeback.list({ onlyFailed: false })).length === 0) return true;
          // The client repeats a refused HEAD request once.
          if (++refusals === 2) tap.beforeCall = beforeCall;
          await done;
          return { status: 403, code: "AccessDenied" };
        };
        await done;
        await eventually("the HEAD request", async () => tap.beforeCall === beforeCall);
      }

      for (const step of ["chmod", "rename"]) {
        it(`deletes an object with an mtime that Weir has set (after a ${step})`, async () => {
          const finalKeys = await mountNew(`head-${step}`, ["a"]);
          const [a, b] = [`/head-${step}/a`, `/head-${step}/b`];
          const sec = Math.floor(Date.now() / 1000) + 4;
          await parts.admin.setAttributes(a, { mtime: { sec, nsec: 0 } });
          await drained();
          await newSecond();
          await refuseHeadAfter(finalKeys.bucket, async () => {
            if (step === "chmod") await parts.admin.setAttributes(a, { mode: 0o600 });
            else await parts.admin.rename(a, b);
            await parts.admin.remove(step === "chmod" ? a : b);
            await sleep(Math.max(0, sec * 1000 - Date.now()));
          });
          assert.deepEqual(await finalKeys(), []);
        });
      }

      it("writes back a chmod", async () => {
        const { bucket } = await mountNew("head-mode", ["a"]);
        const path = "/head-mode/a";
        await parts.admin.setAttributes(path, { mode: 0o644, uid: 1234 });
        await drained();
        await refuseHeadAfter(bucket, () => parts.admin.setAttributes(path, { mode: 0o664 }));
        await drained();
        const { mode, uid } = await parts.admin.stat(path);
        assert.deepEqual([mode & 0o777, uid], [0o664, 1234]);
      });

      it("replaces its own copy without a conflict", async () => {
        const finalKeys = await mountNew("head-upload", ["a"]);
        const copying = gate.holdNext(
          (call) => !call.isDone && call.paths[0] === `/${finalKeys.bucket}/a`,
        );
        await Promise.all([copying, parts.admin.setAttributes("/head-upload/a", { mode: 0o640 })]);
        const file = await parts.admin.open("/head-upload/a", "r+");
        await file.write(0, Buffer.from("newer"));
        await file.close();
        await refuseHeadAfter(finalKeys.bucket, async () => gate.open());
        assert.deepEqual(await finalKeys(), ["a"]);
      });
    });

    it("keeps a new file beside an object whose metadata it cannot read", async () => {
      const finalKeys = await mountNew("head-other", ["b"]);
      refuseChanges();
      await parts.admin.writeFile("/head-other/a", [Buffer.from("newer")]);
      await put(direct, "a", "same", { Bucket: finalKeys.bucket });
      refused = /^(HEAD|PUT) .*\/a(\?|$)/;
      assert.equal((await finalKeys()).length, 3);
    });

    it("spares the same bytes at the target of a directory rename", async () => {
      const finalKeys = await mountNew("twins", ["d/a", "d/b", "d/c"]);
      const { bucket } = finalKeys;
      const Metadata = { by: "outside" };
      refuseChanges();
      await parts.admin.rename("/twins/d", "/twins/between");
      await parts.admin.rename("/twins/between", "/twins/e");
      await parts.admin.remove("/twins/e/a");
      await newSecond();
      for (const key of ["e/a", "e/b"])
        await put(direct, key, "same", { Bucket: bucket, Metadata });
      // The first rename's copies are then newer than these objects.
      await newSecond();
      refused = undefined;
      assert.deepEqual(await finalKeys(), ["e/a", "e/b", "e/c"]);
      for (const Key of ["e/a", "e/b"])
        assert.deepEqual((await direct.headObject({ Bucket: bucket, Key })).Metadata, Metadata);
    });

    for (const [index, key] of ["d/a", "e/a"].entries()) {
      it(`keeps the same bytes that are written to ${key} after a directory rename's copy`, async () => {
        const name = `recopied-${index}`;
        const finalKeys = await mountNew(name, ["d/b"]);
        const { bucket } = finalKeys;
        // The copy of an empty object is examined again before its source is deleted.
        const object = { Bucket: bucket, Body: Buffer.from(key === "e/a" ? "" : "same") };
        await direct.putObject({ ...object, Key: "d/a" });
        const copied = gate.holdNext((call) => call.isDone && call.paths[0] === `/${bucket}/e/a`);
        await Promise.all([copied, parts.admin.rename(`/${name}/d`, `/${name}/e`)]);
        const Metadata = { by: "outside" };
        await direct.putObject({ ...object, Key: key, Metadata });
        gate.open();
        assert.deepEqual(await finalKeys(), ["e/a", "e/b"]);
        const head = await direct.headObject({ Bucket: bucket, Key: "e/a" });
        assert.equal(head.Metadata?.["by"], "outside");
      });
    }

    for (const rewritten of [["a"], ["a", "b"]]) {
      it(`spares only ${rewritten.join(" and ")} if written again after a rename and a delete`, async () => {
        const name = `both-${rewritten.length}`;
        const finalKeys = await mountNew(name, ["a"]);
        // Until the bucket answers for the source, no attempt can act on what it has seen before.
        refused = new RegExp(`^(PUT|DELETE|POST) |^HEAD /${finalKeys.bucket}/a`);
        await parts.admin.rename(`/${name}/a`, `/${name}/b`);
        await parts.admin.remove(`/${name}/b`);
        await failedAttempt();
        await newSecond();
        for (const key of rewritten) await put(direct, key, "same", { Bucket: finalKeys.bucket });
        refused = undefined;
        assert.deepEqual(await finalKeys(), rewritten);
      });
    }

    /** Writes `key` again right after Weir's first PUT that matches, before Weir gets the response. */
    function rewriteAfter(pattern: RegExp, bucket: string, key: string) {
      const { afterCall } = tap;
      return new Promise<void>((resolve) => {
        tap.afterCall = async ({ method, path, query }) => {
          if (method !== "PUT" || !pattern.test(path + query)) return;
          tap.afterCall = afterCall;
          await putLater(key, "same", { Bucket: bucket });
          resolve();
        };
      });
    }

    for (const [index, [moment, last, pattern]] of (
      [
        ["its copy", "b", /\/b(\?|$)/],
        ["the note of its copy", "b", /-former\/b/],
        ["the copy of its copy", "c", /-former\/c/],
      ] as const
    ).entries()) {
      it(`spares the same bytes that are written right after ${moment}`, async () => {
        const name = `noted-${index}`;
        const finalKeys = await mountNew(name, ["a"]);
        refused = /^GET .*tagging|^PUT /;
        await parts.admin.rename(`/${name}/a`, `/${name}/b`);
        if (last === "c") await parts.admin.rename(`/${name}/b`, `/${name}/c`);
        await parts.admin.remove(`/${name}/${last}`);
        const rewritten = rewriteAfter(pattern, finalKeys.bucket, last);
        refused = /^GET .*tagging/;
        await rewritten;
        assert.deepEqual(await finalKeys(), [last]);
      });
    }

    it("spares the same bytes that are written right after its tags", async () => {
      const object = { Bucket, Key: "retagged" };
      await put(direct, object.Key, "same");
      await assertS3Error(put(weir, object.Key, "", exclusive), 412);
      const Tagging = { TagSet: [{ Key: "team", Value: "a" }] };
      await Promise.all([hold(object.Key), weir.putObjectTagging({ ...object, Tagging })]);
      await parts.admin.remove(pathOf(object.Key));
      const rewritten = rewriteAfter(/retagged.*tagging/, Bucket, object.Key);
      gate.open();
      await rewritten;
      await drained();
      assert.equal(await get(direct, object.Key), "same");
    });

    it("spares and reports a copy whose time it could not record", async () => {
      const finalKeys = await mountNew("unmarked", ["d/a"]);
      await newSecond();
      refused = /^GET .*tagging|^PUT /;
      await parts.admin.rename("/unmarked/d", "/unmarked/e");
      await parts.admin.remove("/unmarked/e/a");
      refused = new RegExp(`^GET .*tagging|^PUT .*${notesDirectory}`);
      assert.deepEqual(await finalKeys(), ["e/a"]);
      const conflicts = await parts.admin.writeback.conflicts();
      assert.equal(conflicts.find(({ path }) => path === "/unmarked/e/a")?.kind, "notDeleted");
    });

    it("replaces and moves listed objects whose stored mtime is in the near future", async () => {
      const Metadata = { "weir-mtime": `${Math.floor(Date.now() / 1000) + 600}.000000000` };
      const finalKeys = await mountNew("future", ["a", "b"], Metadata);
      await parts.admin.rename("/future/b", "/future/c");
      const file = await parts.admin.open("/future/a", "r+");
      await file.write(0, Buffer.from("news"));
      await file.close();
      assert.deepEqual(await finalKeys(), ["a", "c"]);
    });

    for (const [from, to, left] of [
      ["d/a", "d/c", ["d/b"]],
      ["d", "e", ["e/b"]],
    ] as const) {
      it(`recognizes its copies when the rename of ${from} is retried with unreadable tags`, async () => {
        const name = `retried-${to.at(-1)}`;
        const finalKeys = await mountNew(name, ["d/a", "d/b"]);
        await newSecond();
        refused = /^GET .*tagging|^PUT /;
        await parts.admin.rename(`/${name}/${from}`, `/${name}/${to}`);
        await parts.admin.remove(`/${name}/${from === "d" ? "e/a" : to}`);
        let [hasDeleted, hasFailed] = [false, false];
        const { beforeCall } = tap;
        refused = /^GET .*tagging/;
        tap.beforeCall = async (request) => {
          const isDelete = /^(DELETE|POST)$/.test(request.method);
          // Fail once: before a file's source is deleted, or after those of a directory are.
          const isDue = from === "d" ? hasDeleted && !isDelete : isDelete;
          hasDeleted ||= isDelete;
          if (!isDue || hasFailed) return beforeCall(request);
          hasFailed = true;
          return { status: 403, code: "AccessDenied" };
        };
        try {
          assert.deepEqual(await finalKeys(), left);
        } finally {
          tap.beforeCall = beforeCall;
        }
      });
    }

    it("removes an object that was written again before a sync and the removal", async () => {
      await put(direct, "earlier", "same");
      await assertS3Error(put(weir, "earlier", "", exclusive), 412);
      await putLater("earlier", "same");
      await assertS3Error(put(weir, "earlier", "", exclusive), 412);
      await parts.admin.remove(pathOf("earlier"));
      await assertHolds("earlier");
    });

    for (const kind of ["default", "attributes=false", "unreadable tags"]) {
      it(`removes the copies that a directory rename made (${kind})`, async () => {
        const prefix = `copies-${kind.slice(0, 3)}`;
        const { accessKey, secretKey } = await s3Server();
        const attributes = String(kind !== "attributes=false");
        const options = { endpoint: tap.endpoint, accessKey, secretKey, attributes };
        const bucket = `${prefix}-${randomUUID()}`;
        await direct.createBucket({ Bucket: bucket });
        for (const name of ["a", "b", "c"])
          await direct.putObject({ Bucket: bucket, Key: `from/${name}`, Body: "same" });
        await parts.admin.mounts.add(`/${prefix}`, `s3://${bucket}`, {
          options: { ...options, pathStyle: "true" },
        });
        await parts.admin.stat(`/${prefix}/from/a`);
        await newSecond();
        refuseChanges();
        await parts.admin.rename(`/${prefix}/from`, `/${prefix}/to`);
        await parts.admin.remove(`/${prefix}/to/a`);
        refused = kind === "unreadable tags" ? /^GET .*tagging/ : undefined;
        assert.deepEqual(await finalKeysOf(bucket), ["to/b", "to/c"]);
      });
    }
  });

  it("deletes a batch of unknown keys without a lookup for each", async () => {
    const Objects = Array.from({ length: 40 }, (_, n) => ({ Key: `batch/key-${n}` }));
    await put(weir, "batch/stays", "");
    await Promise.all(Objects.slice(0, 3).map(({ Key }) => put(direct, Key, "outside")));
    tap.requests.length = 0;
    await weir.deleteObjects({ Bucket, Delete: { Objects } });
    assert.equal(tap.requests.filter(({ path }) => /key-\d\d/.test(path)).length, 0);
    await drained();
    assert.deepEqual(await keys(direct, "batch/key"), []);
  });

  it("refuses a delete that it cannot check", async () => {
    await put(direct, "unchecked", "outside");
    refused = /unchecked/;
    await assert.rejects(weir.deleteObject({ Bucket, Key: "unchecked" }));
  });

  it("replaces and swaps files of a local UFS", async () => {
    const directory = join(parts.cluster.directory, "host");
    await mkdir(directory);
    await parts.admin.mounts.add("/host", `file://${directory}`);
    const host = { Bucket: "host" };
    await put(weir, "log/0", "first", { ...host, ...exclusive });
    await writeFile(join(directory, "log/1"), "outside");
    await assertS3Error(put(weir, "log/1", "inside", { ...host, ...exclusive }), 412);
    const one = await put(weir, "log/1", "one", host);
    const two = await put(weir, "log/1", "two", { ...host, IfMatch: one.ETag });
    assert.equal(await readFile(join(directory, "log/1"), "utf8"), "two");
    await weir.deleteObject({ ...host, Key: "log/1", IfMatch: two.ETag });
    await assert.rejects(readFile(join(directory, "log/1")), { code: "ENOENT" });
  });

  describe("a file that is being rewritten", () => {
    const overwrite = async (key: string) => {
      const { inode } = await parts.admin.stat(pathOf(key));
      const file = await parts.admin.inodes.open(inode, {
        read: false,
        write: true,
        truncate: true,
      });
      await file.write(0, Buffer.from("new"));
      return file;
    };
    const origins: Record<string, (key: string) => Promise<unknown>> = {
      uncached: async (key) => {
        await put(direct, key, "old content");
        await assertS3Error(put(weir, key, "", exclusive), 412);
      },
      unpersisted: (key) => Promise.all([hold(key), put(weir, key, "old content")]),
      appended: async (key) => {
        await put(weir, key, "old ", exclusive);
        await Promise.all([
          hold(key),
          parts.admin.writeFile(pathOf(key), [Buffer.from("content")], { append: true }),
        ]);
      },
    };
    for (const [name, prepare] of Object.entries(origins)) {
      it(`keeps showing its ${name} content`, async () => {
        const Key = `rewritten-${name}`;
        await prepare(Key);
        const { ETag } = await weir.headObject({ Bucket, Key });
        const file = await overwrite(Key);
        await file.flush();
        assert.equal(await get(weir, Key), "old content");
        assert.equal((await weir.headObject({ Bucket, Key, IfMatch: ETag })).ContentLength, 11);
        const [listed] = (await weir.listObjectsV2({ Bucket, Prefix: Key })).Contents!;
        assert.deepEqual([listed!.Size, listed!.ETag], [11, ETag]);
        await weir.copyObject({ Bucket, Key: `copy-${Key}`, CopySource: pathOf(Key) });
        assert.equal(await get(weir, `copy-${Key}`), "old content");
        gate.open();
        await drained();
        const download = await parts.gateway.fetch(`/api/v1/files/content?path=${pathOf(Key)}`);
        assert.equal(await download.text(), "old content");
        await assertS3Error(put(weir, Key, "swap", { IfMatch: ETag }), 409);
        await file.close();
        await assertHolds(Key, "new");
      });
    }

    it("does not reveal its old content under new permissions", async () => {
      await parts.admin.writeFile(pathOf("private"), [Buffer.from("secret")], { mode: 0o600 });
      assert.equal(await get(weir, "private"), "secret");
      const file = await overwrite("private");
      await parts.admin.setAttributes(pathOf("private"), { mode: 0o644 });
      assert.equal(await get(weir, "private"), "SlowDown");
      await file.close();
    });
  });

  describe("write-through", () => {
    before(async () => {
      await parts.admin.mkdir(pathOf("through"));
      await parts.admin.policies.set(pathOf("through"), { writeType: "CACHE_THROUGH" });
    });
    const data = Buffer.from("inside");
    const writes: Record<string, (key: string) => Promise<void>> = {
      put: (key) => assertS3Error(put(weir, key, "inside"), 409),
      close: (key) =>
        assert.rejects(parts.admin.writeFile(pathOf(key), [data]), { code: "Conflict" }),
      async completion(Key) {
        const { UploadId } = await weir.createMultipartUpload({ Bucket, Key });
        const { ETag } = await weir.uploadPart({
          Bucket,
          Key,
          UploadId,
          PartNumber: 1,
          Body: data,
        });
        const request = {
          Bucket,
          Key,
          UploadId,
          MultipartUpload: { Parts: [{ ETag, PartNumber: 1 }] },
        };
        for (let attempt = 0; attempt < 2; attempt++) {
          await assert.rejects(weir.completeMultipartUpload(request), {
            name: "ConditionalRequestConflict",
          });
        }
      },
      async fsync(key) {
        await put(direct, key, "old");
        await assertS3Error(put(weir, key, "", exclusive), 412);
        const file = await parts.admin.open(pathOf(key), "r+");
        await file.write(0, data);
        await assert.rejects(file.sync(), { code: "Conflict" });
        await file.close();
      },
    };
    for (const [name, write] of Object.entries(writes)) {
      it(`reports a conflict to ${name}, and keeps both versions`, async () => {
        const key = `through/${name}`;
        const outside = hold(key)
          .then(() => put(direct, key, "outside"))
          .then(() => gate.open());
        await Promise.all([outside, write(key)]);
        await drained();
        const versions = [
          ...(await keys(direct, key)),
          ...(await keys(direct, `through/.${name}`)),
        ];
        assert.deepEqual(await Promise.all(versions.map((each) => get(direct, each))), [
          "outside",
          "inside",
        ]);
        await parts.admin.writeFile(pathOf(versions[1]!), [Buffer.from("merged")]);
      });
    }
  });

  describe("the first read of an object", () => {
    const rest = async (name: string, init = {}) =>
      (await parts.gateway.fetch(`/api/v1/files/content?path=/${name}/a/b/c`, init)).text();
    const ways: Record<string, (name: string) => Promise<string>> = {
      rest,
      announced: (name) =>
        rest(name, { method: "HEAD", headers: { range: "bytes=0-99" } }).then(() => rest(name)),
      sdk: (name) => text(parts.admin.readFile(`/${name}/a/b/c`)),
      s3: async (name) =>
        (await weir.getObject({ Bucket: name, Key: "a/b/c" })).Body!.transformToString(),
    };

    for (const [way, read] of Object.entries(ways)) {
      it(`finds and fetches it with one GET: ${way}`, async () => {
        const name = `first-${way}`;
        const { accessKey, secretKey } = await s3Server();
        const options = { endpoint: tap.endpoint, accessKey, secretKey, pathStyle: "true" };
        const own = { Bucket: `${name}-${randomUUID()}` };
        await direct.createBucket(own);
        await direct.putObject({ ...own, Key: "a/b/c", Body: Buffer.from("bytes") });
        await parts.admin.mounts.add(`/${name}`, `s3://${own.Bucket}`, { options });
        assert.equal(await read(name), "bytes");
        const methods = tap.requests
          .filter(
            ({ path, query }) => path === `/${own.Bucket}/a/b/c` && !query.includes("tagging"),
          )
          .map(({ method }) => method);
        assert.deepEqual(methods, ["GET"]);
      });
    }
  });
});

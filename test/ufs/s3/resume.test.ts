import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { S3 } from "@aws-sdk/client-s3";
import { WeirError } from "../../../src/lib/errors.ts";
import type { UfsAction } from "../../../src/rpc/protocol/worker/ufs-actions.ts";
import { obsolete } from "../../../src/ufs/errors.ts";
import { smallestPartBytes } from "../../../src/ufs/object-store/parts.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { defaultLimits, guardUfs } from "../../../src/ufs/resilience/guarded.ts";
import type { UnderFileSystem, WriteOptions } from "../../../src/ufs/types.ts";
import { WritebackExecutor } from "../../../src/worker/writeback/executor.ts";
import { readWhole } from "../../contract/ufs.ts";
import { eventually } from "../../support/eventually.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, slowDown, type TappedRequest } from "../../support/servers/s3-tap.ts";

const size = smallestPartBytes + 1000;
const lapse = new WeirError("Cancelled", "The lease has lapsed");
const partOf = ({ query }: TappedRequest) => Number(new URLSearchParams(query).get("partNumber"));

describe("an interrupted multipart upload [needs: s3]", function () {
  this.timeout(120_000);
  const Bucket = `weir-resume-${randomUUID()}`;
  const content = randomBytes(size);
  let server: S3Server;
  let direct: S3;
  let tap: S3Tap;
  let top: string;
  /** The clients of two workers. */
  let ufs: UnderFileSystem;
  let other: UnderFileSystem;

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    const credentials = { accessKeyId: server.accessKey, secretAccessKey: server.secretKey };
    direct = new S3({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials,
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.createBucket({ Bucket });
  });
  after(() => (direct as S3 | undefined)?.destroy());
  beforeEach(async () => {
    top = randomUUID();
    tap = await S3Tap.start(server.endpoint);
    const { accessKey, secretKey } = server;
    const options = { endpoint: tap.endpoint, accessKey, secretKey };
    const open = () => openUfs({ uri: `s3://${Bucket}/${top}`, readOnly: false, options });
    [ufs, other] = await Promise.all([open(), open()]);
  });
  afterEach(() => Promise.all([ufs.close(), other.close(), tap.close()]));

  async function* sourceOf(bytes = content): AsyncIterable<Uint8Array> {
    yield bytes;
  }
  const write = (to: UnderFileSystem, options: Partial<WriteOptions> = {}, bytes = content) =>
    to.write("f", sourceOf(bytes), { size, contentId: "v1", ...options });
  /** Returns the numbers of the parts that were sent or copied since the last call. */
  const takeParts = () =>
    tap.requests
      .splice(0)
      .map(partOf)
      .filter(Boolean)
      .sort((a, b) => a - b);
  const unfinished = async () =>
    (await direct.listMultipartUploads({ Bucket, Prefix: `${top}/` })).Uploads ?? [];
  const keys = async () =>
    (await direct.listObjectsV2({ Bucket, Prefix: `${top}/` })).Contents?.map(({ Key }) =>
      Key!.slice(top.length + 1),
    );
  const isStored = async (bytes = content) => bytes.equals(await readWhole(ufs, "f"));

  /** Cancels an operation while both parts of "f" are on their way, and loses the second. */
  async function interrupt(run: (signal: AbortSignal) => Promise<unknown>, reason = lapse) {
    const ending = new AbortController();
    const cancelled = once(ending.signal, "abort");
    let arrived = 0;
    tap.beforeCall = async (request) => {
      if (partOf(request) === 0 || !request.path.endsWith("/f")) return true;
      if (++arrived === 2) ending.abort(reason);
      await cancelled;
      return partOf(request) === 1;
    };
    await assert.rejects(run(ending.signal), { code: "Cancelled" });
    tap.beforeCall = async () => true;
    assert.equal(arrived, 2);
    takeParts();
  }

  it("is resumed by another worker, which leaves a foreign upload of the key alone", async () => {
    const { UploadId } = await direct.createMultipartUpload({ Bucket, Key: `${top}/f` });
    await interrupt((signal) => write(ufs, { signal }));
    await write(other);
    assert.deepEqual(takeParts(), [2]);
    assert.ok(await isStored());
    assert.deepEqual(
      (await unfinished()).map((each) => each.UploadId),
      [UploadId],
    );
    assert.deepEqual(await keys(), ["f"]);
  });

  it("is resumed after the bucket has denied a part", async () => {
    const first = Promise.withResolvers<undefined>();
    tap.afterCall = async (request) => {
      if (partOf(request) === 1) first.resolve(undefined);
    };
    tap.beforeCall = async (request) =>
      partOf(request) !== 2 || first.promise.then(() => ({ status: 403, code: "AccessDenied" }));
    await assert.rejects(write(ufs), { code: "PermissionDenied" });
    tap.beforeCall = async () => true;
    takeParts();
    await write(ufs);
    assert.deepEqual(takeParts(), [2]);
  });

  it("is not resumed for another version or other rights", async () => {
    await interrupt((signal) => write(ufs, { signal, attributes: { mode: 0o644 } }));
    for (const [contentId, mode] of [
      ["v1", 0o600],
      ["v2", 0o644],
    ] as const) {
      await write(other, { contentId, attributes: { mode } });
      assert.deepEqual(takeParts(), [1, 2]);
      assert.equal((await ufs.stat("f"))?.mode, mode);
    }
  });

  it("replaces a part that has the wrong checksum", async () => {
    await interrupt((signal) => write(ufs, { signal }, Buffer.alloc(size)));
    await write(other);
    assert.deepEqual(takeParts(), [1, 2]);
    assert.ok(await isStored());
  });

  for (const [name, isRefused, answer] of [
    ["ListParts is denied", "GET", { status: 403, code: "AccessDenied" }],
    ["its parts are rejected", "POST", { status: 400, code: "InvalidPart" }],
  ] as const) {
    it(`is aborted and replaced if ${name}`, async () => {
      await interrupt((signal) => write(ufs, { signal }));
      const [{ UploadId } = {}] = await unfinished();
      tap.beforeCall = async ({ method, query }) =>
        method !== isRefused || new URLSearchParams(query).get("uploadId") !== UploadId || answer;
      if (isRefused === "POST") await assert.rejects(write(other));
      await write(other);
      assert.ok(await isStored());
      assert.deepEqual([await unfinished(), await keys()], [[], ["f"]]);
    });
  }

  it("is aborted at once if nobody will retry it", async () => {
    await interrupt((signal) => write(ufs, { signal }), obsolete("The file was deleted"));
    assert.deepEqual([await unfinished(), await keys()], [[], undefined]);
  });

  it("is aborted if a request to complete it may still arrive", async () => {
    const ending = new AbortController();
    tap.beforeCall = async ({ method, query }) => {
      if (method === "POST" && query.includes("uploadId")) ending.abort(lapse);
      return method !== "POST" || !ending.signal.aborted;
    };
    await assert.rejects(write(ufs, { signal: ending.signal }), lapse);
    assert.deepEqual([await unfinished(), await keys()], [[], undefined]);
  });

  it("is aborted if a proxy has given up on a request to complete it", async () => {
    const ending = new AbortController();
    tap.beforeCall = async ({ method, query }) => {
      if (method !== "POST" || !query.includes("uploadId")) return true;
      // Only the last answer reaches the caller.
      if (tap.requests.filter((each) => each.method === "POST").length === 2)
        return { status: 504, code: "GatewayTimeout" };
      ending.abort(lapse);
      return { status: 403, code: "AccessDenied" };
    };
    await assert.rejects(write(ufs, { signal: ending.signal }));
    assert.deepEqual([await unfinished(), await keys()], [[], undefined]);
  });

  it("is kept if its completion was only throttled", async () => {
    const ending = new AbortController();
    tap.beforeCall = async ({ method, query }) => {
      if (method !== "POST" || !query.includes("uploadId")) return true;
      if (tap.requests.filter((each) => each.method === "POST").length === 2) return slowDown;
      ending.abort(lapse);
      return { status: 403, code: "AccessDenied" };
    };
    await assert.rejects(write(ufs, { signal: ending.signal }));
    assert.equal((await unfinished()).length, 1);
  });

  it("cannot be completed by a stale attempt after its successor", async () => {
    let wake: (() => void) | undefined;
    async function* stalling() {
      yield content.subarray(0, smallestPartBytes);
      await new Promise<void>((resolve) => (wake = resolve));
      yield content.subarray(smallestPartBytes);
    }
    // The permit is left out, as if it had been checked just before the stall.
    const stale = ufs.write("f", stalling(), { size, contentId: "v1" });
    await eventually("the first part", async () => {
      const [{ Key, UploadId } = {}] = await unfinished();
      const parts = Key && (await direct.listParts({ Bucket, Key, UploadId })).Parts;
      return parts?.length === 1 && (await keys()) !== undefined;
    });
    await write(other);
    await other.delete("f", { of: "file" });
    wake!();
    await assert.rejects(stale, { code: "NotFound" });
    assert.equal(await ufs.stat("f"), undefined);
  });

  it("is resumed if it copies an object, and needs a permit to complete", async () => {
    await write(ufs);
    await ufs.rename("f", "g", { of: "file" });
    takeParts();
    await interrupt((signal) => ufs.rename("g", "f", { of: "file", signal }));
    const permit = () => {
      if (tap.requests.some(partOf)) throw lapse;
    };
    await assert.rejects(other.rename("g", "f", { of: "file", permit }), lapse);
    assert.equal(await ufs.stat("f"), undefined);
    await ufs.rename("g", "f", { of: "file" });
    assert.deepEqual(takeParts(), [2]);

    await interrupt((signal) => ufs.setAttributes("f", { mode: 0o600 }, { signal }));
    await other.setAttributes("f", { mode: 0o600 });
    assert.deepEqual(takeParts(), [2]);
    assert.ok(await isStored());
    assert.deepEqual(await unfinished(), []);
  });

  it("spares the source of a rename that is written again during the copy", async () => {
    const source = { Bucket, Key: `${top}/f` };
    const rewrite = async () => {
      await direct.putObject({ ...source, Body: "same" });
      return (await direct.headObject(source)).LastModified!.getTime();
    };
    const first = await rewrite();
    tap.afterCall = async ({ copiedFrom }) => {
      if (copiedFrom) await eventually("a later time", async () => (await rewrite()) > first);
    };
    await ufs.rename("f", "g", { of: "file", isSourceTime: () => true });
    assert.deepEqual(await keys(), ["f", "g"]);
  });

  it("does not copy the replaced object to its hidden key again", async () => {
    const keeps = await write(ufs);
    await interrupt((signal) => write(ufs, { signal, keeps, contentId: "v2" }));
    await write(other, { keeps, contentId: "v2" });
    assert.deepEqual(takeParts(), [2]);
    assert.equal((await keys())?.length, 2);
  });

  it("is not caused by a slow part", async () => {
    const clock = new ManualClock();
    const limits = { ...defaultLimits, inFlight: 4 };
    const open = async () => ufs;
    const guarded = guardUfs({ uri: ufs.uri, readOnly: false, open, clock, limits });
    tap.afterCall = async (request) => {
      if (partOf(request) === 0) return;
      // Until the last part is sent, the timeout also covers the handling of the source's chunks.
      await eventually("both parts", () => tap.requests.filter(partOf).length === 2);
      clock.advance(2 * limits.stepMs);
    };
    await write(guarded);
    assert.deepEqual(takeParts(), [1, 2]);
  });

  it("is not repeated if only its result was lost, unless its rights have changed", async () => {
    const attributes = { rights: { mode: 0o600, uid: 1, gid: 1 }, mtime: { sec: 7, nsec: 7 } };
    const layout = { status: { size } };
    const base = { uploads: [{ size, uid: 1, mtime: attributes.mtime }] };
    const action = { kind: "persist", path: "f", layout, base, contentId: "v1", ...attributes };
    const files = { readFile: () => sourceOf(), holeBytesOf: async () => 0 };
    const { signal } = new AbortController();
    const persist = () =>
      new WritebackExecutor(ufs, files, { signal }).perform(action as unknown as UfsAction);
    assert.deepEqual(await persist(), await persist());
    assert.deepEqual(takeParts(), [1, 2]);
    await other.setAttributes("f", { mode: 0o666 });
    await persist();
    assert.equal((await ufs.stat("f"))?.mode, 0o600);
  });
});

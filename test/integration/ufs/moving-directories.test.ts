/** Tests that outside changes show in a directory whose rename has not reached the bucket. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import * as library from "@aws-sdk/client-s3";
import pMap from "p-map";
import { WeirClient } from "../../../src/client/client.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { syncIntervalOption } from "../../../src/rpc/protocol/types/mounts.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";

const Bucket = `weir-moving-${process.pid}`;
const limits = { deadlineMs: 30_000, idempotent: true };
/** Cluster time counts whole milliseconds, so even an interval of 0 takes a moment to end. */
const pastIntervalMs = 5;
const shortMs = 300;

describe("A directory that waits to be renamed [needs: s3]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let tap: S3Tap;
  let sdk: library.S3Client;
  let admin: WeirClient;
  let options: Record<string, string>;
  /** Each test mounts its own prefix of the bucket here. */
  let root: string;
  let mounts = 0;
  let isUnion: boolean;

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    sdk = await clientOf(library, { endpoint, accessKey, secretKey }, `s3://${Bucket}`);
    await sdk.send(new library.CreateBucketCommand({ Bucket }));
    tap = await S3Tap.start(endpoint);
    options = { endpoint: tap.endpoint, accessKey, secretKey };
    directory = await mkdtemp(join(tmpdir(), "weir-moving-"));
    // Readers must wait for the rename, however slow the machine is.
    const overrides = { master: { serveStaleMetadata: false } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
  });
  beforeEach(() => {
    root = `/set${mounts++}`;
  });
  after(async () => {
    await admin?.close();
    await cluster?.close();
    await tap?.close();
    sdk?.destroy();
    await rm(directory, { recursive: true, force: true });
  });

  const keyOf = (name: string) => `${root.slice(1)}/${name}`;
  const putAt = (Key: string, body: string) =>
    sdk.send(new library.PutObjectCommand({ Bucket, Key, Body: Buffer.from(body) }));
  const put = (name: string, body = name) => putAt(keyOf(name), body);

  async function mount(names: readonly string[], intervalMs: number): Promise<void> {
    await pMap(names, (name) => put(name), { concurrency: 8 });
    const interval = { [syncIntervalOption]: String(intervalMs) };
    const uri = `s3://${Bucket}${root}`;
    const layers = [
      { name: "new", uri: `${uri}-new`, options },
      { name: "old", uri, options },
    ];
    if (isUnion)
      await admin.mounts.addUnion(root, { layers, writeLayer: "new", options: interval });
    else await admin.mounts.add(root, uri, { options: { ...options, ...interval } });
  }

  /** Asks the master, since a client would answer from its cache. */
  function resolve(name: string) {
    const request = { path: `${root}/${name}`, consistency: "linearizable" } as const;
    return admin.masters.call(masterApi.resolve, request, limits);
  }

  function list(directory: InodeId) {
    const page = { directory, after: undefined, limit: 9, namesOnly: true };
    return admin.masters.call(masterApi.list, { ...page, consistency: "linearizable" }, limits);
  }
  const assertMissing = (name: string) => assert.rejects(resolve(name), { code: "NotFound" });

  /** Runs `work` while the copies of `mv d e` are held, after the directory has expired. */
  async function whileMoving(change: () => Promise<unknown>, work: (go: () => void) => unknown) {
    await mount(["d/f", "d/gone", "d/same", "d/removed"], shortMs);
    await list((await resolve("d")).status.inode);
    for (const name of ["f", "gone", "same"]) await resolve(`d/${name}`);
    const { promise, resolve: resume } = Promise.withResolvers<true>();
    tap.beforeCall = ({ method }) => (method === "PUT" ? promise : Promise.resolve(true));
    try {
      await admin.rename(`${root}/d`, `${root}/e`);
      await admin.remove(`${root}/e/removed`);
      await change();
      await sleep(shortMs + pastIntervalMs);
      await work(() => resume(true));
    } finally {
      resume(true);
      await eventually("write-back", async () => (await admin.writeback.count()) === 0, 60_000);
    }
  }
  const namesIn = async (name: string) => {
    const { entries } = await list((await resolve(name)).status.inode);
    return entries.map((each) => each.name);
  };
  /** Lets the rename go on once the read has ended, or has had the time to. */
  async function early<T>(read: Promise<T>, go: () => void): Promise<T> {
    await Promise.race([read.catch(() => undefined), sleep(1500)]);
    go();
    return read;
  }

  for (const kind of ["a bucket", "a union's lower layer"]) {
    describe(`in ${kind}`, () => {
      before(() => {
        isUnion = kind !== "a bucket";
      });

      it("does not wait for the rename if nothing has changed", () =>
        whileMoving(
          () => put("d/f", "replaced"),
          async () => {
            assert.equal((await resolve("e/same")).status.size, "d/same".length);
            await assertMissing("e/removed");
            await put("d/f");
            assert.deepEqual(await namesIn("e"), ["f", "gone", "same"]);
          },
        ));

      it("does not wait for the rename because of its own copies", () =>
        whileMoving(
          () => (isUnion ? Promise.resolve() : put("e/same", "d/same")),
          async () => assert.deepEqual(await namesIn("e"), ["f", "gone", "same"]),
        ));

      it("sees an object that was replaced", () =>
        whileMoving(
          () => put("d/f", "replaced"),
          async (go) => assert.equal((await early(resolve("e/f"), go)).status.size, 8),
        ));

      it("sees an object that was deleted", () =>
        whileMoving(
          () => sdk.send(new library.DeleteObjectCommand({ Bucket, Key: keyOf("d/gone") })),
          (go) => early(assertMissing("e/gone"), go),
        ));

      it("sees an object that was added at the new path", () =>
        whileMoving(
          () => putAt(`${root.slice(1)}${isUnion ? "-new" : ""}/e/new`, "new"),
          async (go) => assert.equal((await early(resolve("e/new"), go)).status.size, 3),
        ));

      it("lists an object that was added", () =>
        whileMoving(
          () => put("d/new"),
          async (go) =>
            assert.deepEqual(await early(namesIn("e"), go), ["f", "gone", "new", "same"]),
        ));
    });
  }
});

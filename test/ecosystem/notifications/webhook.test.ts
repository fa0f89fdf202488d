import assert from "node:assert/strict";
import { chmod, readdir, readFile, rename, rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import { connect } from "../../../src/client/sdk.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { maxHints } from "../../../src/master/notifications/hints.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import type { ControlledProcess } from "../../support/local-cluster.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { type OwnS3Server, testKeys } from "../../support/servers/s3-server.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import { Site, waitMs } from "./site.ts";

const route = "/api/v1/notifications/s3";
const { accessKey, secretKey } = testKeys;

class WebhookSite extends Site {
  gateway!: TestGateway;
  token!: string;
  #fuse: ControlledProcess | undefined;

  override async start(): Promise<void> {
    await super.start();
    this.#fuse = this.cluster.process("fuse", "fuse", []);
    this.#fuse.start();
    this.gateway = await startGateway(this.cluster);
    await this.#fuse.ready(waitMs);
    await this.command("user", "add", "minio", "--role", "notifier");
    this.token = (await this.command("token", "create", "minio", "--ttl", "365d")).trim();
  }

  override async close(): Promise<void> {
    await Promise.all([this.gateway?.stop(), this.#fuse?.kill()]);
    await unmount(this.mounted(""), { lazy: true }).catch(() => undefined);
    await super.close();
  }

  mounted(path: string): string {
    return join(this.cluster.config.fuse.mountPoint, path);
  }

  async lists(path: string, names: string[]): Promise<void> {
    const check = async () => String(await readdir(this.mounted(path))) === String(names);
    await eventually(`${path} to list ${String(names)}`, check, waitMs);
  }

  async post(name: string, keys: string[], eventName = "ObjectCreated:Put"): Promise<void> {
    const Records = keys.map((key) => ({ eventName, s3: { bucket: { name }, object: { key } } }));
    const response = await this.gateway.fetch(route, {
      method: "POST",
      token: this.token,
      json: { Records },
    });
    assert.deepEqual(await response.json(), { events: keys.length });
  }
}

describe("Two clusters with a webhook from MinIO, and hourly polling [needs: fuse]", function () {
  this.timeout(240_000);
  const sites = { east: new WebhookSite(), west: new WebhookSite() };
  const { east, west } = sites;
  let minio: OwnS3Server;
  let s3: S3;
  let options: Record<string, string>;
  const put = (Key: string, Body: string, Bucket = "shared") => s3.putObject({ Bucket, Key, Body });
  const remove = (Key: string) => s3.deleteObject({ Bucket: "shared", Key });

  before(async () => {
    await Promise.all([east.start(), west.start()]);
    const environment: Record<string, string> = {};
    for (const [name, { gateway, token }] of Object.entries(sites)) {
      environment[`MINIO_NOTIFY_WEBHOOK_ENABLE_${name}`] = "on";
      environment[`MINIO_NOTIFY_WEBHOOK_ENDPOINT_${name}`] = gateway.url + route;
      environment[`MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_${name}`] = token;
    }
    environment["MINIO_NOTIFY_WEBHOOK_QUEUE_DIR_east"] = join(east.cluster.directory, "events");
    minio = await startMinio(environment);
    const { endpoint } = minio;
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    s3 = new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    options = { endpoint, accessKey, secretKey };
    for (const Bucket of ["shared", "silent"]) await s3.createBucket({ Bucket });
    await s3.putBucketNotificationConfiguration({
      Bucket: "shared",
      NotificationConfiguration: {
        QueueConfigurations: Object.keys(sites).map((name) => ({
          QueueArn: `arn:minio:sqs::${name}:webhook`,
          Events: ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"],
        })),
      },
    });
  });

  after(async () => {
    s3?.destroy();
    await Promise.all([minio?.close(), east.close(), west.close()]);
  });

  it("see each other's persisted writes, renames, modes and deletes through FUSE", async () => {
    for (const site of [east, west]) {
      await site.sdk.mount("/both", "s3://shared/both", { options });
      await site.lists("both", []);
      await assert.rejects(stat(site.mounted("both/a")), { code: "ENOENT" });
    }
    assert.ok((await west.metric("directory_leases")) > 0);
    const delaysMs: number[] = [];
    for (let round = 0; round < 6; round++) {
      const [from, to] = round % 2 === 0 ? [east, west] : [west, east];
      await writeFile(from.mounted("both/a"), `round ${round}`);
      await from.command("fs", "persist", "--wait", "/both/a");
      const startMs = performance.now();
      const isSeen = async () =>
        (await readFile(to.mounted("both/a"), "utf8")) === `round ${round}`;
      await eventually(`round ${round}`, isSeen, waitMs);
      delaysMs.push(Math.round(performance.now() - startMs));
    }
    console.log(
      `      persisted until read in the other cluster: ${delaysMs.join(", ")} ms (goal: 5000)`,
    );
    await rename(east.mounted("both/a"), east.mounted("both/b"));
    await west.lists("both", ["b"]);
    await chmod(west.mounted("both/b"), 0o600);
    await eventually(
      "the mode",
      async () => (await stat(east.mounted("both/b"))).mode === 0o100600,
      waitMs,
    );
    await rm(east.mounted("both/b"));
    await west.lists("both", []);
    await east.sdk.mkdir("/both/empty");
    await west.lists("both", ["empty"]);
    await east.sdk.remove("/both/empty");
    await west.lists("both", []);
    for (const { sdk } of [east, west])
      assert.ok((await sdk.problems()).every(({ kind }) => kind !== "conflicts"));
  });

  it("add and remove prefixes and unusual keys, also where nothing was listed", async () => {
    await west.sdk.mount("/tree", "s3://shared/tree", { options });
    const key = "tree/x=1/y z/é+100%2F.txt";
    assert.equal(await west.read(`/${key}`), undefined);
    await put(key, "new");
    await west.sees(`/${key}`, "new");
    await remove(key);
    await west.sees("/tree/x=1", undefined);
  });

  it("keep their own writes, persisted or not, whatever events claim", async () => {
    await west.sdk.mount("/own", "s3://shared/own", { options });
    await west.sdk.writeFile("/own/clean", "clean", { writeType: "CACHE_THROUGH" });
    await west.sdk.writeFile("/own/dirty", "dirty", { writeType: "MUST_CACHE" });
    const { inode, version } = await west.sdk.stat("/own/clean");
    await put("own/dirty", "outside");
    await put("secret", "above the mount");
    const names = [
      "clean",
      "dirty",
      "",
      "ghost/",
      "../secret",
      "/",
      "clean/x",
      "%00",
      "x".repeat(900),
    ];
    const keys = names.map((name) => `own/${name}`);
    await west.lists("own", ["clean", "dirty"]);
    await west.post("shared", keys, "ObjectRemoved:Delete");
    await west.post("shared", keys);
    await west.settle();
    await west.lists("own", ["clean", "dirty"]);
    assert.equal(await west.read("/own/dirty"), "dirty");
    const now = await west.sdk.stat("/own/clean");
    assert.deepEqual([now.inode, now.version], [inode, version]);
  });

  it("follow the layers and whiteouts of a union", async () => {
    await put("cold/a", "cold");
    const layers = ["hot", "cold"].map((name) => ({
      name,
      uri: `s3://shared/${name}`,
      options,
      readOnly: name === "cold",
    }));
    for (const { sdk } of [east, west])
      await sdk.mountUnion("/union", { layers, writeLayer: "hot" });
    await west.lists("union", ["a"]);
    await west.sees("/union/a", "cold");
    await put("hot/a", "hot");
    await west.sees("/union/a", "hot");
    await remove("hot/a");
    await west.sees("/union/a", "cold");
    await east.sdk.remove("/union/a");
    await west.lists("union", []);
  });

  it("leave a data set alone", async () => {
    await put("set/a", "old");
    await west.sdk.mount("/set", "s3://shared/set", { options, immutable: true });
    await west.sdk.mount("/live", "s3://shared/set", { options, readOnly: true });
    for (const path of ["/set/a", "/live/a"]) await west.sees(path, "old");
    await put("set/a", "newer");
    await west.sees("/live/a", "newer");
    await west.settle();
    assert.equal(await west.read("/set/a"), "old");
  });

  it("spend a few requests on an event in a directory of a million files", async () => {
    const bucket = await SyntheticBucket.start();
    try {
      const set = { files: 1e6, perDirectory: 1e6, fileBytes: 10, generation: 0 };
      const name = bucket.add(set);
      await west.sdk.mount("/huge", `s3://${name}`, {
        options: bucket.mountOptions,
        readOnly: true,
      });
      const key = keyOf(set, 500_000);
      const size = async () => (await west.sdk.stat(`/huge/${key}`)).size;
      assert.equal(await size(), 10);
      Object.assign(set, { fileBytes: 20, generation: 1 });
      bucket.takeCounts();
      await west.post(
        name,
        Array.from({ length: 400 }, (_, i) => (i % 2 === 0 ? key : keyOf(set, i))),
      );
      await eventually("the new size", async () => (await size()) === 20, waitMs);
      assert.ok(bucket.counts.requests <= 5, JSON.stringify(bucket.counts));
      await west.sdk.unmount("/huge");
    } finally {
      await bucket.close();
    }
  });

  it("miss a change without its event, but find it after a flood", async () => {
    await west.sdk.mount("/silent", "s3://silent", { options });
    await west.lists("silent", []);
    await put("lost", "text", "silent");
    await west.lists("silent", []);
    assert.equal(await west.read("/silent/lost"), undefined);
    for (let n = 0; (await west.metric('notifications_total{result="overflowed"}')) === 0; n++) {
      await west.post(
        "silent",
        Array.from({ length: maxHints / 2 + 200 }, (_, i) => `${n}-${i}`),
      );
    }
    await west.lists("silent", ["lost"]);
  });

  it("accept events only from admins and notifiers, who can do nothing else", async () => {
    const { gateway, token, cluster } = east;
    const statusOf = async (authorization: string, json: object = { Records: [] }) =>
      (await gateway.fetch(route, { method: "POST", headers: { authorization }, json })).status;
    const user = (await configOfUser(cluster, { uid: 1000 })).security.token!;
    assert.equal(await statusOf(""), 401);
    assert.equal(await statusOf(`Bearer ${west.token}`), 401);
    assert.equal(await statusOf(`Bearer ${user}`), 403);
    assert.equal(await statusOf(`Bearer ${gateway.adminToken}`), 200);
    assert.equal(await statusOf(`Basic ${btoa(`weir:${token}`)}`), 200);
    assert.equal(await statusOf(`Bearer ${token}`, { other: 1 }), 400);
    for (const path of ["mounts", "cluster", "processes", "stats"])
      assert.equal((await gateway.fetch(`/api/v1/${path}`, { token })).status, 403, path);
    const notifier = await connect({ configFile: cluster.configPath, token });
    try {
      await assert.rejects(notifier.stat("/both"), { code: "NotPermitted" });
      await assert.rejects(notifier.mounts(), { code: "NotPermitted" });
    } finally {
      await notifier.close();
    }
    await east.command("user", "rm", "minio");
    assert.equal(await statusOf(`Bearer ${token}`), 401);
  });
});

/** Uses as-of mounts in a real cluster, through the CLI, FUSE, the APIs and the operator's code. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import * as fs from "node:fs/promises";
import { constants, tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { gzipSync } from "node:zlib";
import { GetObjectCommand, paginateListObjectsV2 } from "@aws-sdk/client-s3";
import type { Mount } from "../../src/api/schemas/mounts.ts";
import { WeirClient } from "../../src/client/client.ts";
import { identityOf } from "../../src/kubernetes/operator/dataset/identity.ts";
import { ensureMount, removeMount } from "../../src/kubernetes/operator/dataset/mount.ts";
import type { DatasetPass } from "../../src/kubernetes/operator/dataset/resource.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { unmount } from "../../src/lib/os/unmount.ts";
import { weir, weirJson } from "../integration/support/weir-command.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { type ControlledProcess, LocalCluster } from "../support/local-cluster.ts";
import { s3ClientOf, s3KeyOf } from "../support/s3-api.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";
import { instant, newBucket, servers, type TestBucket } from "./versioned-bucket.ts";

const run = promisify(execFile);

describe("An as-of mount [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let home: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  let gateway: TestGateway;
  let fuse: ControlledProcess;
  const inFuse = (path: string) => join(home, "mnt", path);

  async function command(...args: string[]): Promise<string> {
    const { status, stdout, stderr } = await weir(cluster.configPath, "fs", ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  }

  async function refuses(message: RegExp, ...args: string[]): Promise<void> {
    const { status, stderr } = await weir(cluster.configPath, "fs", ...args);
    assert.notEqual(status, 0, args.join(" "));
    assert.match(stderr, message);
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-as-of-"));
    await fs.mkdir(inFuse(""));
    cluster = await LocalCluster.start({
      directory: join(home, "cluster"),
      masters: 1,
      workers: 1,
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    fuse = cluster.process("fuse", "fuse", ["--mount", inFuse("")]);
    fuse.start();
    [gateway] = await Promise.all([startGateway(cluster), fuse.ready(60_000)]);
  });

  after(async () => {
    await admin.close();
    await Promise.all([gateway.stop(), fuse.kill()]);
    await unmount(inFuse(""), { lazy: true });
    await cluster.close();
    await fs.rm(home, { recursive: true, force: true });
  });

  for (const [server, start] of Object.entries(servers)) {
    describe(`on ${server}`, () => {
      const top = `/${server.toLowerCase()}`;
      let running: OwnS3Server;
      let tap: S3Tap;
      let bucket: TestBucket;
      let flags: string[];
      const mount = (path: string, time: Date | string) => {
        const given = typeof time === "string" ? time : time.toISOString();
        return command("mount", top + path, bucket.uri, "--as-of", given, ...flags);
      };
      const read = (path: string) => fs.readFile(inFuse(top + path), "utf8");
      // A recursive readdir would block this process, in which the tap runs.
      const list = async (path: string) => {
        const { stdout } = await run("find", [inFuse(top + path), "-printf", "%P\\n"]);
        return stdout.trim().split("\n").sort();
      };

      before(async () => {
        running = await start();
        tap = await S3Tap.start(running.endpoint);
        const file = join(home, `${server}.options`);
        const { accessKey, secretKey } = running;
        await fs.writeFile(file, `accessKey=${accessKey}\nsecretKey=${secretKey}\n`);
        flags = ["--option-file", file, "--option", `endpoint=${tap.endpoint}`];
      });

      beforeEach(async () => {
        bucket = await newBucket(running);
      });

      after(async () => {
        for (const { path } of await admin.mounts.all())
          if (path.startsWith(top)) await admin.mounts.remove(path, { force: true });
        await tap.close();
        await running.close();
      });

      it("shows two times beside the live mount, and stays as it is", async () => {
        await command("mount", `${top}-live`, bucket.uri, ...flags);
        const write = (path: string, content: string) =>
          admin.writeFile(`${top}-live/${path}`, Buffer.from(content), {
            writeType: "CACHE_THROUGH",
          });
        await write("model", "one");
        await bucket.put("gone/deep/file", "deleted later");
        const first = await instant();
        await write("model", "two");
        await bucket.remove("gone/deep/file");
        await bucket.put("new/file", "added later");
        assert.match(await mount("-1", first), new RegExp(`as of ${first.toISOString()} at`));
        await mount("-2", "now");
        await write("model", "three");

        assert.deepEqual(await list("-1"), ["gone", "gone/deep", "gone/deep/file", "model"]);
        assert.deepEqual(await list("-2"), ["model", "new", "new/file"]);
        const models = ["-1", "-2", "-live"].map((path) => read(`${path}/model`));
        assert.deepEqual(await Promise.all(models), ["one", "two", "three"]);
        assert.equal(await read("-1/gone/deep/file"), "deleted later");
        await assert.rejects(fs.writeFile(inFuse(`${top}-1/model`), ""), { code: "EROFS" });
        assert.match(await command("mounts"), new RegExp(`as of ${first.toISOString()}, private`));

        const update = ["update-mount", `${top}-1`];
        await refuses(/always read-only/, ...update, "--mutable");
        await refuses(/always read-only/, ...update, "--mutable", "--read-write");
        await refuses(/time of a mount cannot change/, ...update, "--unset", "asOf");
        const other = ["--option", `asOf=${new Date().toISOString()}`];
        await refuses(/time of a mount cannot change/, ...update, ...other);
        await refuses(/time of a mount cannot change/, "update-mount", `${top}-live`, ...other);
        await command(...update, "--option", "region=us-east-1");
        assert.equal(await read("-1/model"), "one");
      });

      it("keeps its entries when versions expire, and fails to read them", async () => {
        const versions = new Map<string, string>();
        await bucket.put("replaced", "older");
        await bucket.put("part/single", "older");
        await bucket.put("revived", "older");
        versions.set("revived", (await bucket.remove("revived")).VersionId!);
        for (const key of ["replaced", "only", "sub/only", "part/single"])
          versions.set(key, await bucket.put(key, "the wanted version"));
        const time = await instant();
        await bucket.put("replaced", "newer");
        await mount("-expiry", time);
        const path = `${top}-expiry`;
        for (const [key, version] of versions) await bucket.remove(key, version);
        await command("sync", `${path}/part/single`);
        await command("sync", "--recursive", path);

        const expected = ["only", "part", "part/single", "replaced", "sub", "sub/only"];
        assert.deepEqual(await list("-expiry"), expected);
        for (const key of ["replaced", "only", "sub/only", "part/single"]) {
          assert.equal((await admin.stat(`${path}/${key}`)).size, "the wanted version".length);
          await refuses(/version has expired/, "cat", `${path}/${key}`);
          await assert.rejects(read(`-expiry/${key}`), { errno: -constants.errno.ESTALE });
        }
      });

      it("reads each listed file with one request, and then with none", async () => {
        const names = Array.from({ length: 20 }, (_, i) => `file-${i}`);
        for (const name of names) await bucket.put(name, name);
        await mount("-counts", await instant());
        await command("ls", `${top}-counts`);
        tap.requests.length = 0;
        for (let pass = 0; pass < 2; pass++) {
          for (const name of names)
            assert.equal(await text(admin.readFile(`${top}-counts/${name}`)), name);
        }
        const own = tap.requests.filter(({ path }) => path.includes(bucket.name));
        assert.ok(
          own.every(({ query }) => query.includes("versionId=")),
          JSON.stringify(own),
        );
        assert.equal(own.length, names.length);
      });

      it("is like any generation of a versioned bucket, which pins its versions", async () => {
        const path = `${top}-pinned`;
        await bucket.put("a", "one");
        await command("mount", path, bucket.uri, "--immutable", ...flags);
        await admin.dataSets.name(path, "v1");
        await bucket.put("a", "two");
        await admin.sync(path);
        await bucket.remove("a");
        await admin.dataSets.mount(path, "v1", `${path}-v1`);
        assert.deepEqual([await read("-pinned-v1/a"), await read("-pinned/a")], ["one", "two"]);
        await admin.mounts.remove(`${path}-v1`);
      });

      it("can be built from an inventory", async () => {
        const reports = await newBucket(running, { isVersioned: false });
        const rowOf = async (key: string, encoded: string, isLatest = true, size = 3) => {
          const { VersionId, ETag } = await bucket.s3.putObject({
            Bucket: bucket.name,
            Key: key,
            Body: "old",
          });
          const fields = [
            bucket.name,
            encoded,
            VersionId,
            isLatest,
            false,
            size,
            new Date().toISOString(),
            ETag!.slice(1, -1),
          ];
          return `"${fields.join('","')}"\n`;
        };
        const files = [
          (await rowOf("z", "z")) + (await rowOf("d/a b", "d%2Fa+b")),
          (await rowOf("gone", "gone", false)) + (await rowOf("d/c", "d/c", true, 2)),
        ];
        for (const key of ["z", "later"]) await bucket.put(key, "new");
        for (const [i, rows] of files.entries())
          await reports.s3.putObject({
            Bucket: reports.name,
            Key: `data/${i}.csv.gz`,
            Body: gzipSync(rows),
          });
        const manifest = {
          sourceBucket: bucket.name,
          fileFormat: "CSV",
          fileSchema:
            "Bucket, Key, VersionId, IsLatest, IsDeleteMarker, Size, LastModifiedDate, ETag",
          files: files.map((_, i) => ({ key: `data/${i}.csv.gz` })),
        };
        await reports.put("manifest.json", JSON.stringify(manifest));
        await command(
          "mount",
          `${top}-inventory`,
          bucket.uri,
          "--from-inventory",
          `${reports.uri}/manifest.json`,
          ...flags,
        );
        await assert.rejects(read("-inventory/d/c"), { errno: -constants.errno.ESTALE });
        assert.deepEqual(await list("-inventory"), ["d", "d/a b", "d/c", "z"]);
        assert.deepEqual(
          [await read("-inventory/z"), await read("-inventory/d/a b")],
          ["old", "old"],
        );
      });

      it("is created by the REST API, and served by the S3 API", async () => {
        const object = { Bucket: bucket.name, Key: "a" };
        const { ETag } = await bucket.s3.putObject({
          ...object,
          Body: "old",
          ContentType: "a/old",
        });
        const asOf = (await instant()).toISOString();
        await bucket.s3.putObject({ ...object, Body: "new", ContentType: "a/new" });
        const json = { path: `${top}-api`, uri: bucket.uri, options: bucket.options, asOf };
        const response = await gateway.fetch("/api/v1/mounts", { method: "POST", json });
        const made = (await response.json()) as Mount;
        assert.deepEqual([made.asOf, made.immutable, made.shared], [asOf, true, false]);
        const s3 = s3ClientOf(gateway, await s3KeyOf(cluster));
        const got = await s3.send(new GetObjectCommand({ Bucket: json.path.slice(1), Key: "a" }));
        const content = await got.Body!.transformToString();
        assert.deepEqual([content, got.ETag], ["old", ETag]);
        s3.destroy();
      });

      it("is listed by the S3 API like its bucket, from any key", async () => {
        const keys = ["a-b", "a/1", "a/2", "a/b/3", "a/b/4", "c/5", "empty/"];
        for (const key of keys) await bucket.put(key, "");
        await admin.mkdir(`${top}-above`);
        await mount("-above/set", "now");
        const s3 = s3ClientOf(gateway, await s3KeyOf(cluster));
        const found = [];
        const pages = paginateListObjectsV2(
          { client: s3, pageSize: 1 },
          { Bucket: `${top}-above`.slice(1) },
        );
        for await (const { Contents = [] } of pages) found.push(...Contents.map(({ Key }) => Key));
        s3.destroy();
        assert.deepEqual(
          found,
          keys.map((key) => `set/${key}`),
        );
      });

      it("is created and kept by a Dataset", async () => {
        await bucket.put("a", "old");
        const asOf = (await instant()).toISOString().replace("Z", "+00:00");
        await bucket.put("a", "new");
        const spec = { cluster: "weir", uri: bucket.uri, readOnly: false, shared: false, asOf };
        const resource = { metadata: { namespace: "team", name: "past", generation: 1 }, spec };
        const pass = { resource, status: {}, event: async () => {} } as unknown as DatasetPass;
        for (const version of ["1", "2"])
          await ensureMount(pass, admin, { options: bucket.options, version });
        assert.equal(await text(admin.readFile("/datasets/team/past/a")), "old");
        const dataset = identityOf(pass.resource);
        assert.equal(dataset.readOnly, true);
        await removeMount(admin, dataset);
        const mounts = await weirJson<Mount[]>(cluster.configPath, "fs", "mounts");
        assert.ok(mounts.every(({ uri }) => uri !== bucket.uri));
      });

      it("is not what an unedited, shared Dataset makes of an ordinary mount", async () => {
        await bucket.put("a", "old");
        const spec = { cluster: "weir", uri: bucket.uri, shared: true, immutable: true };
        const metadata = { namespace: "team", name: "converted", generation: 1 };
        const resource = { metadata, spec };
        const pass = { resource, status: {}, event: async () => {} } as unknown as DatasetPass;
        const isDataSetAfter = async (version: string) => {
          const { path } = await ensureMount(pass, admin, { options: bucket.options, version });
          return (await admin.mounts.get(path)).immutable === true;
        };
        assert.equal(await isDataSetAfter("1"), true);
        await admin.mounts.update("/datasets/team/converted", { immutable: false });
        assert.equal(await isDataSetAfter("2"), false);
        metadata.generation++;
        assert.equal(await isDataSetAfter("2"), true);
        await removeMount(admin, identityOf(pass.resource));
      });

      it("explains what cannot be mounted", async () => {
        const plain = await newBucket(running, { isVersioned: false });
        const at = ["mount", `${top}-refused`];
        await refuses(/has no versioning/, ...at, plain.uri, "--as-of", "1h ago", ...flags);
        await refuses(/in the future/, ...at, bucket.uri, "--as-of", "2999-01-01", ...flags);
        await refuses(/expected a time such as/, ...at, bucket.uri, "--as-of", "tuesday");
        await refuses(/only a versioned S3 bucket/, ...at, `file://${home}`, "--as-of", "now");
        const layers = ["--layer", `a=${bucket.uri}`, "--layer", `b=file://${home}`, "--read-only"];
        await refuses(/a union/, ...at, ...layers, "--as-of", "now");
        await refuses(/a union/, ...at, ...layers, "--option", "a.asOf=2020-01-01T00:00:00.000Z");
        await refuses(/use weir fs mount --as-of/, ...at, bucket.uri, "--option", "asOf=1h");
      });
    });
  }
});

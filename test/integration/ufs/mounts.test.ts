/**
 * Tests several UFS mounts in one namespace. A proxy in front of a real S3 server makes one of them
 * unresponsive.
 */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { eventually } from "../../support/eventually.ts";
import { damageIn } from "../../support/fsck.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { SwitchableProxy } from "../../support/servers/switchable-proxy.ts";
import { weir } from "../support/weir-command.ts";

const bucket = `weir-mounts-${String(Date.now())}`;

describe("A cluster with several UFS mounts [needs: s3]", function () {
  this.timeout(120_000);
  let directory: string;
  let server: S3Server;
  let proxy: SwitchableProxy;
  let cluster: LocalCluster;
  let client: WeirClient;
  const keys = () => ({ accessKey: server.accessKey, secretKey: server.secretKey });
  const optionsOfBucket = () => ({ endpoint: `http://127.0.0.1:${proxy.port}`, ...keys() });

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    const endpoint = new URL(server.endpoint);
    proxy = await SwitchableProxy.start({ host: endpoint.hostname, port: Number(endpoint.port) });
    const direct = new S3Client({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
    direct.destroy();
    directory = await mkdtemp(join(tmpdir(), "weir-mounts-"));
    for (const name of ["one", "two"]) await mkdir(join(directory, name));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await proxy?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const write = (path: string, text: string) =>
    client.writeFile(path, [Buffer.from(text)], { writeType: "CACHE_THROUGH" });
  const read = async (path: string) => {
    const parts: Uint8Array[] = [];
    for await (const part of client.readFile(path)) parts.push(part);
    return Buffer.concat(parts).toString();
  };
  const list = async (path: string) => {
    const names: string[] = [];
    for await (const { name } of client.list(path)) names.push(name);
    return names;
  };

  it("isolates and reports an unresponsive UFS, and recovers automatically", async () => {
    await client.mounts.add("/one", `file://${join(directory, "one")}`);
    await client.mounts.add("/one/s3", `s3://${bucket}/p`, { options: optionsOfBucket() });
    await write("/one/a", "local");
    await write("/one/s3/b", "object");
    await client.mkdir("/one/s3/unseen");
    await client.replicas.persist("/one/s3");

    await client.mounts.add("/view", `s3://${bucket}/p`, {
      options: optionsOfBucket(),
      readOnly: true,
      overlap: true,
    });

    proxy.swallow();
    await assert.rejects(list("/view"), (thrown) => {
      assert(hasCode(thrown, "DeadlineExceeded", "Unavailable"), String(thrown));
      assert.match(thrown.message, /s3:\/\/weir-mounts-\d+\/p.* within 10 s/);
      return true;
    });
    const silent = `s3://${bucket}/dead`;
    await assert.rejects(
      client.mounts.add("/dead", silent, { options: optionsOfBucket() }),
      (thrown) => {
        assert(hasCode(thrown, "DeadlineExceeded", "Unavailable"), String(thrown));
        assert.match(thrown.message, /s3:\/\/weir-mounts-\d+\/dead/);
        return true;
      },
    );
    // Queue more operations for the unresponsive UFS than a worker runs concurrently.
    for (let i = 0; i < 40; i++) {
      await client.writeFile(`/one/s3/f${i}`, [Buffer.from("x")], { writeType: "ASYNC_THROUGH" });
    }
    for (let i = 0; i < 5; i++) await write(`/one/c${i}`, "still goes on");
    assert.equal(await readFile(join(directory, "one", "c4"), "utf8"), "still goes on");
    assert.deepEqual(await list("/"), ["one", "view"]);
    assert((await list("/one")).includes("c4"));

    const unhealthy = await eventually(
      "the mount to be shown as unhealthy",
      async () =>
        (await client.mounts.all()).find(({ path }) => path === "/one/s3")?.unhealthy?.[0],
      90_000,
    );
    assert.match(unhealthy.reason, /s3:\/\/weir-mounts-\d+\/p.*did not respond/);
    const others = (await client.mounts.all()).filter(({ uri }) => !uri.startsWith("s3:"));
    assert(others.every((each) => each.unhealthy?.length === 0));

    proxy.pass();
    await eventually(
      "everything to be in the bucket",
      async () => {
        const mount = (await client.mounts.all()).find(({ path }) => path === "/one/s3");
        return mount?.pendingOps === 0 && mount.unhealthy?.length === 0;
      },
      100_000,
    );
    assert.equal(await read("/one/s3/b"), "object");
    assert((await list("/view")).includes("f39"));
  });

  it("applies changed mount options and credentials without revealing them", async () => {
    await client.mounts.add("/two", `s3://${bucket}/two`, { options: optionsOfBucket() });
    await write("/two/a", "before");
    const wrong = { accessKey: "nobody", secretKey: "hush-hush-hush" };
    await assert.rejects(client.mounts.update("/two", { set: wrong }), (thrown) => {
      assert(hasCode(thrown, "PermissionDenied"), String(thrown));
      assert(!thrown.message.includes("hush"));
      return true;
    });
    await write("/two/b", "as before");
    await client.mounts.update("/two", { set: { endpoint: server.endpoint } });
    const shown = (await client.mounts.all()).find(({ path }) => path === "/two")!;
    assert.deepEqual(shown.options, { endpoint: server.endpoint });
    proxy.swallow();
    await write("/two/c", "past the proxy");
    proxy.pass();
    await client.mounts.update("/two", { readOnly: true });
    await assert.rejects(write("/two/d", "no"), (thrown) => hasCode(thrown, "ReadOnly"));
    assert.equal(await read("/two/c"), "past the proxy");
    await client.mounts.remove("/two");
  });

  it("supports a union with one writable layer and one optional layer", async () => {
    for (const name of ["hot", "old"]) await mkdir(join(directory, name));
    await writeFile(join(directory, "old", "from-before"), "old");
    const layers = [
      { name: "hot", uri: `file://${join(directory, "hot")}` },
      { name: "cold", uri: `s3://${bucket}/cold`, options: optionsOfBucket() },
      { name: "old", uri: `file://${join(directory, "old")}`, readOnly: true },
    ];
    await assert.rejects(
      client.mounts.addUnion("/u", { layers: layers.slice(1), writeLayer: "old" }),
      /the write layer "old" is read-only/,
    );
    const missing = [...layers, { name: "gone", uri: "file:///no/such" }];
    await assert.rejects(
      client.mounts.addUnion("/u", { layers: missing, writeLayer: "hot" }),
      (thrown) => hasCode(thrown, "NotFound") && thrown.message.includes('(layer "gone")'),
    );
    await client.mounts.addUnion("/u", { layers, writeLayer: "hot" });
    assert.deepEqual(await list("/u"), ["from-before"]);
    await client.mkdir("/u/d");
    await write("/u/d/new", "new");
    assert.equal(await readFile(join(directory, "hot", "d", "new"), "utf8"), "new");
    await client.rename("/u/from-before", "/u/d/moved");
    const settled = () =>
      eventually("everything to be in the stores", async () => {
        const mount = (await client.mounts.all()).find(({ path }) => path === "/u");
        return mount?.pendingOps === 0;
      });
    await settled();
    assert.deepEqual((await readdir(join(directory, "hot", "d"))).includes("moved"), true);
    assert.equal(await read("/u/d/moved"), "old");
    assert.equal(await readFile(join(directory, "old", "from-before"), "utf8"), "old");

    proxy.swallow();
    await write("/u/d/meanwhile", "written while a layer is away");
    assert.equal(
      await readFile(join(directory, "hot", "d", "meanwhile"), "utf8"),
      "written while a layer is away",
    );
    proxy.pass();

    const names = async () =>
      (await client.mounts.all())
        .find(({ path }) => path === "/u")!
        .layers!.map(({ name }) => name);
    await client.mounts.update("/u", { layers: [{ name: "old" }, { name: "hot" }] });
    assert.deepEqual(await names(), ["old", "hot"]);
    assert.equal(await read("/u/d/meanwhile"), "written while a layer is away");
    await settled();
    await client.mounts.remove("/u");
    await client.mounts.addUnion("/u", { layers, writeLayer: "hot" });
    assert.deepEqual(await list("/u"), ["d"], "what was moved away stays away");
    assert.equal(await read("/u/d/moved"), "old");
    await client.mounts.remove("/u");
  });

  for (const [way, persist] of Object.entries({
    cli: (path: string) => weir(cluster.configPath, "fs", "persist", "--wait", path),
    sdk: (path: string) => client.replicas.persist(path, { wait: true }),
  })) {
    it(`keeps a mount until its empty files, directories and links are persisted (${way})`, async () => {
      const ufs = join(directory, way);
      await mkdir(ufs);
      await client.mounts.add("/e", `file://${ufs}`);
      await client.policies.set("/e", { writeType: "MUST_CACHE" });
      await client.writeFile("/e/file", []);
      await client.symlink("file", "/e/link");
      for (const name of ["first", "second"]) await client.mkdir(`/e/${name}`);
      await assert.rejects(client.mounts.remove("/e"), { code: "Busy" });
      await persist("/e/first");
      assert.deepEqual(await readdir(ufs), ["first"]);
      await persist("/e");
      assert.deepEqual((await readdir(ufs)).sort(), ["file", "first", "link", "second"]);
      await client.mounts.remove("/e");
    });
  }

  it("persists a user's files below a directory of another user", async () => {
    const ufs = join(directory, "users");
    await mkdir(ufs);
    await client.mounts.add("/users", `file://${ufs}`);
    await client.policies.set("/users", { writeType: "MUST_CACHE" });
    for (const name of ["empty", "full"]) await client.mkdir(`/users/${name}`);
    await client.writeFile("/users/full/own", [Buffer.from("x")]);
    await client.setAttributes("/users/full/own", { uid: 4321 });
    await client
      .as({ uid: 4321, gid: 4321, groups: [] })
      .replicas.persist("/users", { wait: true });
    assert.deepEqual(await readdir(ufs, { recursive: true }), ["full", "full/own"]);
    await client.replicas.persist("/users", { wait: true });
    await client.mounts.remove("/users");
  });

  it("requires force to unmount unpersisted data, also from the command line", async () => {
    await mkdir(join(directory, "three"));
    await client.mounts.add("/three", `file://${join(directory, "three")}`);
    await client.writeFile("/three/a", [Buffer.from("cached")], { writeType: "MUST_CACHE" });
    const refused = await weir(cluster.configPath, "fs", "unmount", "/three");
    assert.notEqual(refused.status, 0);
    assert.match(
      refused.stderr,
      /6 bytes of files below "\/three" are not persisted.*fs persist \/three/,
    );
    await rm(join(directory, "three"), { recursive: true });
    await client.writeFile("/three/b", [Buffer.from("never there")], {
      writeType: "ASYNC_THROUGH",
    });
    const forced = await weir(cluster.configPath, "fs", "unmount", "/three", "--force");
    assert.equal(forced.status, 0, forced.stderr);
    assert.match(forced.stdout, /^Unmounted \/three, and discarded \d+ unpersisted changes?/);
    assert(!(await list("/")).includes("three"));
    const { host, rpcPort } = cluster.config.masters[0]!;
    const master = new RpcClient({
      credentials: cluster.credentials(),
      host,
      port: rpcPort,
      logger: silentLogger,
    });
    assert.deepEqual(await damageIn(master), []);
    master.close();
  });

  it("rejects a UFS that is already mounted, naming that mount and giving a hint", async () => {
    const uri = `file://${join(directory, "two")}`;
    await client.mounts.add("/m", uri);
    await assert.rejects(
      client.mounts.add("/n", `${uri}/`),
      /mounted at "\/m": .*make both read-only/,
    );
    await client.mounts.add("/n", `${uri}/`, { overlap: true });
    await client.mounts.remove("/n");
    await client.mounts.remove("/m");
  });
});

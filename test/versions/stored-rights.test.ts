/** Tests that data sets and as-of mounts of a bucket show the links, and keep the rights, that Weir has stored. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { hash, randomUUID } from "node:crypto";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { GetObjectCommand, HeadObjectCommand, ListObjectsV2Command } from "@aws-sdk/client-s3";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { unmount } from "../../src/lib/os/unmount.ts";
import { linkBytes, linkContent } from "../../src/ufs/object-store/keys.ts";
import { weir, weirIn } from "../integration/support/weir-command.ts";
import { eventually } from "../support/eventually.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { type ControlledProcess, LocalCluster } from "../support/local-cluster.ts";
import { s3ClientOf, s3KeyOf } from "../support/s3-api.ts";
import { startMinio } from "../support/servers/minio.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";
import { configOfUser } from "../support/users.ts";
import { instant, newBucket } from "./versioned-bucket.ts";

const run = promisify(execFile);
const [owner, stranger, member] = [2001, 2002, 2003];
const denied = { code: "PermissionDenied" };
const rights = (mode: number, uid = owner, gid = uid) => ({
  "weir-mode": mode.toString(8),
  "weir-uid": `${uid}`,
  "weir-gid": `${gid}`,
});
/** Packed, read whole by an open, and eligible for passthrough. */
const sizes = { small: 100, medium: 600_000, large: 3_000_000 };

describe("What Weir has stored in a bucket [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let home: string;
  let cluster: LocalCluster;
  let server: OwnS3Server;
  let tap: S3Tap;
  let admin: WeirClient;
  let gateway: TestGateway;
  let fuse: ControlledProcess;
  const inFuse = (path: string) => join(home, "mnt", path);
  const as = (uid: number) => admin.as({ uid, gid: uid, groups: [] });
  const catAs = async (uid: number, path: string) =>
    (await run("cat", [inFuse(path)], { uid, gid: uid, maxBuffer: 2 * sizes.large })).stdout;

  async function command(...args: string[]): Promise<void> {
    const { status, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
  }

  async function withToken<T>(uid: number, use: (client: WeirClient) => Promise<T>): Promise<T> {
    const config = await configOfUser(cluster, { uid });
    const client = await WeirClient.connect({ config, logger, name: "user" });
    return use(client).finally(() => client.close());
  }

  /** Returns a new bucket, and the means to mount it at `top`. */
  async function bucketSet({ isVersioned = false } = {}) {
    const bucket = await newBucket(server, { isVersioned });
    const top = `/set-${randomUUID().slice(0, 8)}`;
    const options = { ...bucket.options, endpoint: tap.endpoint };
    const mount = async (more: object = {}, at = top) => {
      await admin.mounts.add(at, bucket.uri, { options, immutable: true, ...more });
      await admin.dataSets.wait(at);
    };
    const share = async () => {
      await admin.mounts.update(top, { shared: true });
      await admin.dataSets.wait(top);
    };
    const link = (key: string, target: string) => {
      const metadata = { "weir-symlink": target, ...rights(0o777) };
      return bucket.put(key, linkContent(metadata).toString(), metadata);
    };
    /** Returns the requests for objects since the last call. */
    const taken = () =>
      tap.requests
        .splice(0)
        .filter(({ path }) => new RegExp(`^/${bucket.name}/[^.]`).test(path))
        .map(({ method, path }) => `${method} ${path.slice(bucket.name.length + 2)}`)
        .sort();
    return { ...bucket, options, top, mount, share, link, taken };
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-stored-"));
    await fs.chmod(home, 0o755);
    await fs.mkdir(inFuse(""));
    [server, cluster] = await Promise.all([
      startMinio(),
      LocalCluster.start({ directory: home, masters: 1, workers: 1 }),
    ]);
    tap = await S3Tap.start(server.endpoint);
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    fuse = cluster.process("fuse", "fuse", ["--mount", inFuse(""), "-o", "allow_other"]);
    fuse.start();
    [gateway] = await Promise.all([startGateway(cluster), fuse.ready(60_000)]);
  });

  after(async () => {
    await admin.close();
    await Promise.all([gateway.stop(), fuse.kill()]);
    await unmount(inFuse(""), { lazy: true });
    await cluster.close();
    await tap.close();
    await server.close();
    await fs.rm(home, { recursive: true, force: true });
  });

  for (const isVersioned of [false, true]) {
    it(`has links in a data set${isVersioned ? " with versions" : ""}, whose build asks only about them and markers`, async () => {
      const set = await bucketSet({ isVersioned });
      await set.put("blobs/", "", rights(0o755));
      await set.put("blobs/a1", "weights");
      await set.put("blobs/lookalike", "x".repeat(linkBytes));
      await set.link("snapshot/model.bin", "../blobs/a1");
      set.taken();
      await set.mount();
      // Mounting tests the permission to read a version.
      const asked = set.taken().filter((each) => !isVersioned || each !== "HEAD blobs/a1");
      const expected = ["HEAD blobs/", "HEAD blobs/lookalike", "HEAD snapshot/model.bin"];
      assert.deepEqual([...new Set(asked)], expected);
      const path = `${set.top}/snapshot/model.bin`;
      assert.equal(await fs.readlink(inFuse(path)), "../blobs/a1");
      assert.equal(await fs.readFile(inFuse(path), "utf8"), "weights");
      assert.equal(await text(admin.readFile(path)), "weights");
      assert.equal((await admin.stat(`${set.top}/blobs/lookalike`)).size, linkBytes);
    });
  }

  for (const state of ["cold", "cached before sharing", "loaded after sharing"]) {
    it(`keeps the private files of a shared data set from others: ${state}`, async () => {
      const set = await bucketSet();
      const files = Object.entries(sizes).map(
        ([name, size]) => [name, name[0]!.repeat(size)] as const,
      );
      for (const [name, content] of files) {
        await set.put(`open-${name}`, content, rights(0o644));
        await set.put(`secret-${name}`, content, rights(0o640, owner, member));
      }
      await set.mount();
      if (state === "cached before sharing") await command("fs", "load", set.top);
      await set.share();
      if (state === "loaded after sharing") await command("fs", "load", set.top);
      const loads = set.taken().filter((each) => each.startsWith("GET"));
      assert.equal(loads.length, state === "cold" ? 0 : 6, loads.join());
      const s3 = s3ClientOf(gateway, await s3KeyOf(cluster, { uid: stranger }));
      const get = async (Key: string) =>
        (
          await s3.send(new GetObjectCommand({ Bucket: set.top.slice(1), Key }))
        ).Body!.transformToString();
      for (const [name, content] of files) {
        const [open, secret] = [`${set.top}/open-${name}`, `${set.top}/secret-${name}`];
        // The second round finds the file in every cache, also in the kernel's.
        for (const reader of [owner, 0, member]) {
          await assert.rejects(catAs(stranger, secret), /Permission denied/);
          await assert.rejects(text(as(stranger).readFile(secret)), denied);
          await assert.rejects(get(`secret-${name}`), { name: "AccessDenied" });
          assert.ok((await catAs(reader, secret)) === content);
          assert.ok((await text((reader ? as(reader) : admin).readFile(secret))) === content);
        }
        assert.ok((await catAs(stranger, open)) === content);
        assert.ok((await get(`open-${name}`)) === content);
        await withToken(stranger, async (client) => {
          await assert.rejects(text(client.readFile(secret)), denied);
          assert.ok((await text(client.readFile(open))) === content);
        });
        assert.ok((await withToken(owner, (client) => text(client.readFile(secret)))) === content);
        const chunks = await Array.fromAsync(as(stranger).readFiles([{ path: secret }]));
        assert.deepEqual(
          chunks.map(({ error }) => error?.code),
          ["PermissionDenied"],
        );
      }
      s3.destroy();
      const requests = set.taken();
      if (state !== "cold") assert.deepEqual(requests, []);
      else
        assert.deepEqual(
          requests.filter((each) => !each.endsWith("large")),
          ["GET open-medium", "GET open-small", "GET secret-medium", "GET secret-small"],
        );
    });
  }

  for (const isVersioned of [false, true]) {
    it(`shows the MD5 of a private file only to the creator of a data set${isVersioned ? " with versions" : ""}`, async () => {
      const set = await bucketSet({ isVersioned });
      const md5 = hash("md5", "1234");
      await set.put("pin", "1234", rights(0o600));
      await set.mount({ owner: { uid: member, gid: member } });
      await set.share();
      const etagsOf = async (uid: number) => {
        const s3 = s3ClientOf(gateway, await s3KeyOf(cluster, { uid }));
        const Bucket = set.top.slice(1);
        const head = await s3.send(new HeadObjectCommand({ Bucket, Key: "pin" }));
        const listing = await s3.send(new ListObjectsV2Command({ Bucket }));
        s3.destroy();
        return [head.ETag, listing.Contents![0]!.ETag];
      };
      set.taken();
      const [shown, listed] = await etagsOf(stranger);
      assert.match(shown!, /^"[\da-f]{32}-1"$/);
      assert.equal(listed, shown);
      assert.deepEqual(await etagsOf(member), [`"${md5}"`, `"${md5}"`]);
      assert.deepEqual(set.taken(), []);
      // Every user's client reads the index, and has the fingerprint in a layout.
      const path = `${set.top}/pin`;
      const { layout } = await withToken(stranger, (client) =>
        client.resolve(path, { forReading: true, withLayout: true }),
      );
      assert.ok(!JSON.stringify(layout!.ufs!).includes(md5));
      assert.equal(await withToken(owner, (client) => text(client.readFile(path))), "1234");
      await set.put("younger", "x");
      await admin.sync(set.top);
      assert.deepEqual(await etagsOf(stranger), [shown, shown]);
    });
  }

  it("leaves private directories out of a shared data set, also if a list names their files", async () => {
    const set = await bucketSet();
    await set.put("closed/", "", rights(0o700));
    for (const key of ["closed/deep/f", "open/f"]) await set.put(key, key, rights(0o644));
    await set.mount();
    assert.equal(await text(admin.readFile(`${set.top}/closed/deep/f`)), "closed/deep/f");
    await set.share();
    const uri = join(home, "list.txt");
    await fs.writeFile(uri, "closed/deep/f\nopen/f\n");
    await set.mount({ shared: true, source: { kind: "list", uri: `file://${uri}` } }, "/listed");
    for (const top of [set.top, "/listed"]) {
      await assert.rejects(text(as(stranger).readFile(`${top}/closed/deep/f`)), {
        code: "NotFound",
      });
      assert.equal(await text(as(stranger).readFile(`${top}/open/f`)), "open/f");
    }
  });

  it("holds in a shared union of buckets", async () => {
    const [upper, lower] = await Promise.all([bucketSet(), bucketSet()]);
    await upper.put("open", "open", rights(0o644));
    await lower.put("secret", "secret", rights(0o600));
    await lower.put("closed/", "", rights(0o700));
    await lower.put("closed/f", "f");
    const layers = [upper, lower].map(({ uri, options }, i) => ({ name: `l${i}`, uri, options }));
    await admin.mounts.addUnion("/union", { layers, immutable: true, shared: true });
    const read = (uid: number, file: string) => text(as(uid).readFile(`/union/${file}`));
    assert.deepEqual(
      [await read(stranger, "open"), await read(owner, "secret")],
      ["open", "secret"],
    );
    await assert.rejects(read(stranger, "secret"), denied);
    await assert.rejects(read(stranger, "closed/f"), { code: "NotFound" });
  });

  it("pins private files too, and serves them after a restart without a download", async () => {
    const set = await bucketSet();
    await set.put("open", "open", rights(0o644));
    await set.put("secret", "secret", rights(0o600));
    await set.mount({ shared: true });
    await command("policy", "set", set.top, "--pin");
    await command("fs", "load", set.top);
    const [worker] = cluster.workers;
    await worker!.stop();
    worker!.start();
    await worker!.ready();
    set.taken();
    await assert.rejects(text(as(stranger).readFile(`${set.top}/secret`)), denied);
    assert.equal(await catAs(stranger, `${set.top}/open`), "open");
    assert.equal(await catAs(owner, `${set.top}/secret`), "secret");
    assert.deepEqual(
      set.taken().filter((each) => each !== "HEAD secret"),
      [],
    );
  });

  it("follows a chmod with the next sync, although the file is cached", async () => {
    const set = await bucketSet();
    await set.put("f", "content", rights(0o644));
    await set.mount({ shared: true });
    const read = () => text(as(stranger).readFile(`${set.top}/f`));
    await read();
    const writtenMs = async () =>
      (await set.s3.headObject({ Bucket: set.name, Key: "f" })).LastModified!.getTime();
    const before = await writtenMs();
    await eventually("a later time in the bucket", async () => {
      await set.put("f", "content", rights(0o600));
      return (await writtenMs()) > before;
    });
    await admin.sync(set.top);
    await assert.rejects(read(), denied);
  });

  it("gives a job only the files that its owner may read", async () => {
    const set = await bucketSet();
    await set.put("secret", "secret", rights(0o600));
    await set.mount({ shared: true });
    await admin.mkdir("/jobs");
    await admin.setAttributes("/jobs", { mode: 0o777 });
    const copyAs = async (uid: number) => {
      const environment = { WEIR_TOKEN: (await configOfUser(cluster, { uid })).security.token! };
      const files = ["--in", `${set.top}/secret`, "--out", `/jobs/${uid}`];
      const args = ["run", "--config", cluster.configPath, ...files, "--shell", "cat {in} > {out}"];
      return weirIn({ environment }, args);
    };
    const own = await copyAs(owner);
    assert.equal(own.status, 0, own.stderr);
    assert.equal(await text(admin.readFile(`/jobs/${owner}`)), "secret");
    const { status, stdout, stderr } = await copyAs(stranger);
    assert.notEqual(status, 0);
    assert.match(stdout + stderr, /user 2002 may not read it/);
  });

  const show = async (directory: string, ...names: string[]) =>
    // With `cwd`, this process would wait for the mount, and the tap that runs in it could not answer.
    (await run("env", ["-C", inFuse(directory), "stat", "-c", "%n %A %u", ...names])).stdout;

  it("is shown by an as-of mount, and restored from it", async () => {
    const set = await bucketSet({ isVersioned: true });
    await admin.mounts.add(set.top, set.uri, { options: set.options });
    const script = `mkdir -p p/v1 p/closed && cd p && echo secret >token && echo true >run.sh && : >empty
      echo w >v1/model && ln -s v1 current && chmod 600 token empty && chmod 755 run.sh
      chmod 700 closed && chown -hR ${owner}:${owner} . && touch -d 2020-01-01Z token`;
    await run("sh", ["-ec", `cd ${inFuse(set.top)}; ${script}`]);
    const names = ["current", "run.sh", "token", "empty", "closed"];
    const before = await show(`${set.top}/p`, ...names);
    await command("fs", "persist", "--wait", set.top);
    const asOf = await instant();
    await run("sh", ["-ec", `cd ${inFuse(set.top)}/p; rm current run.sh token empty`]);
    await command("fs", "persist", "--wait", set.top);
    await set.mount({ asOf }, "/old");
    assert.equal(await show("/old/p", ...names), before);
    await run("sh", ["-c", inFuse("/old/p/run.sh")]);
    await command("fs", "cp", "--recursive", "--preserve", "/old/p", "/restored");
    await run("cp", ["-a", inFuse("/old/p"), inFuse("/archived")]);
    for (const copy of ["/restored", "/archived"]) {
      assert.equal(await show(copy, ...names), before);
      assert.equal((await admin.stat(`${copy}/token`)).mtime.sec, Date.UTC(2020, 0) / 1000);
    }
  });

  it("reaches cp -a through a mount, but costs ls and cat nothing", async () => {
    const set = await bucketSet();
    const modes = { "closed/": 0o700, "closed/f": 0o644, "run.sh": 0o755, token: 0o600 };
    for (const [key, mode] of Object.entries(modes))
      await set.put(`d/${key}`, key.endsWith("/") ? "" : key, rights(mode));
    await set.put("d/large", "x".repeat(sizes.large), rights(0o640, owner, member));
    await set.mount();
    set.taken();
    const [source, copy] = [inFuse(`${set.top}/d`), join(home, "copy")];
    await run("sh", ["-ec", `ls -lR ${source}; cat ${source}/token ${source}/large >/dev/null`]);
    assert.deepEqual(
      set.taken().filter((each) => !each.startsWith("GET")),
      [],
    );
    const modesIn = async (directory: string, ...names: string[]) =>
      (await run("env", ["-C", directory, "stat", "-c", "%a", ...names])).stdout.trim().split("\n");
    for (const target of [copy, inFuse(`${set.top}-copy`)]) {
      await run("cp", ["-a", source, target]);
      const found = await modesIn(target, ...Object.keys(modes), "large");
      assert.deepEqual(found, ["700", "644", "755", "600", "600"]);
    }
    // The ACL that the kernel has cached for one user's copy neither admits nor denies another.
    await set.share();
    await fs.mkdir(join(home, "own"));
    await fs.chown(join(home, "own"), owner, owner);
    await eventually(
      "the shared generation",
      async () => !(await fs.readdir(source)).includes("closed"),
    );
    await run("cp", ["-a", `${source}/large`, join(home, "own")], { uid: owner, gid: owner });
    assert.deepEqual(await modesIn(join(home, "own"), "large"), ["600"]);
    assert.equal((await catAs(member, `${set.top}/d/large`)).length, sizes.large);
    await assert.rejects(catAs(stranger, `${set.top}/d/large`), /Permission denied/);
  });

  it("is fetched by a copy from a data set, also from one on a local disk", async () => {
    const set = await bucketSet();
    await set.put("d/", "", rights(0o750));
    await set.put("d/token", "secret", rights(0o600));
    await set.link("d/link", "token");
    await set.mount();
    const local = join(home, "ufs");
    const script = `mkdir -pm 750 ${local}/d; cd ${local}/d; echo secret >token; chmod 600 token
      ln -s token link; chown -hR ${owner}:${owner} .; chmod 755 ..`;
    await run("sh", ["-ec", script]);
    await admin.mounts.add("/local", `file://${local}`, { immutable: true });
    for (const top of [set.top, "/local"]) {
      await command("fs", "cp", "--recursive", "--preserve", `${top}/d`, `${top}-copy`);
      assert.equal(
        await show(`${top}-copy`, ".", "link", "token"),
        `. drwxr-x--- ${owner}\nlink lrwxrwxrwx ${owner}\ntoken -rw------- ${owner}\n`,
      );
      await command("fs", "cp", `${top}/d/token`, `${top}-plain`);
      assert.equal((await admin.stat(`${top}-plain`)).mode, 0o600);
    }
  });
});

/** Deletes through each interface of a real cluster, and restores from the trash. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, open, readdir, readFile, stat, unlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer, text } from "node:stream/consumers";
import { promisify } from "node:util";
import { trashEntry, type TrashEntry, trashList } from "../../../src/api/schemas/trash.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { eventually } from "../../support/eventually.ts";
import { configOfUser } from "../../support/users.ts";
import { keysOf, useRealBuckets } from "../gateway/s3/real-buckets.ts";
import { weir, weirJson } from "../support/weir-command.ts";

describe("The trash of a cluster [needs: s3]", function () {
  this.timeout(120_000);
  const parts = useRealBuckets();
  const names = ["a", "below/b", "below/deep/c"];
  const local = (...path: string[]) => join(parts.cluster.directory, ...path);
  const cli = <T>(words: string) => weirJson<T>(parts.cluster.configPath, ...words.split(" "));
  const hiddenIn = async (directory: string) =>
    (await readdir(directory)).filter((name) => name.startsWith(".weir-tmp-kept-"));

  /** Mounts a local directory with a tree that Weir has not loaded. */
  async function mountTree(name: string): Promise<string> {
    await mkdir(local(name, "tree/below/deep"), { recursive: true, mode: 0o750 });
    for (const each of names) await writeFile(local(name, "tree", each), each);
    await parts.admin.mounts.add(`/${name}`, `file://${local(name)}`);
    await cli(`policy set /${name} --trash 1h`);
    return local(name);
  }

  async function assertWhole(tree: string, client = parts.admin): Promise<void> {
    for (const name of names) assert.equal(await text(client.readFile(`${tree}/${name}`)), name);
  }

  it("restores a tree after the loss of all workers, with its unpersisted files and links", async () => {
    const { admin } = parts;
    const ufs = await mountTree("local");
    await admin.writeFile("/local/tree/new", Buffer.from("new"), { writeType: "MUST_CACHE" });
    await admin.symlink("a", "/local/tree/link");
    await cli("fs rm -r /local/tree");
    await parts.writtenBack();
    const [kept] = await hiddenIn(ufs);
    assert.equal((await stat(join(ufs, kept!))).mode & 0o777, 0o700);
    assert.equal((await readdir(ufs)).includes("tree"), false);
    await cli("fs sync /local");
    assert.deepEqual(await cli("fs ls /local"), []);
    const entries = await cli<TrashEntry[]>("trash ls /local");
    assert.deepEqual(entries, trashEntry.array().parse(entries));
    assert.deepEqual(
      entries.map(({ path, files, directories }) => [path, files, directories]),
      [["/local/tree", 5, 3]],
    );
    assert.equal(entries[0]!.user, "root");
    assert.equal((await admin.policies.usage("/local")).kept?.inodes, 8);
    await assert.rejects(admin.mounts.remove("/local"), { code: "Busy" });

    await parts.cluster.replaceWorkers();
    assert.deepEqual(await cli("trash restore /local/tree"), { done: 8, left: 0 });
    await assertWhole("/local/tree");
    await parts.writtenBack();
    assert.equal(await readFile(join(ufs, "tree/new"), "utf8"), "new");
    assert.equal(await readFile(join(ufs, "tree/link"), "utf8"), "a");
    assert.equal((await stat(join(ufs, "tree/below"))).mode & 0o777, 0o750);
    assert.deepEqual(await hiddenIn(ufs), []);
    assert.deepEqual(await admin.writeback.conflicts(), []);
  });

  it("restores what S3 requests have deleted from a bucket, through the REST API", async () => {
    const { admin, direct, gateway, server } = parts;
    const Bucket = await parts.newBucket();
    const keys = names.map((name) => `tree/${name}`);
    for (const name of names) await direct.putObject({ Bucket, Key: `tree/${name}`, Body: name });
    const options = { ...server, pathStyle: "true" };
    await admin.mounts.add("/bucket", `s3://${Bucket}`, { options });
    await admin.policies.set("/bucket", { trashSeconds: 3600 });
    const [first, ...rest] = keys.map((Key) => ({ Bucket: "bucket", Key }));
    const { ETag: IfMatch } = await parts.weir.headObject(first!);
    await parts.weir.deleteObject({ ...first!, IfMatch });
    const Objects = rest.map(({ Key }) => ({ Key }));
    await parts.weir.deleteObjects({ Bucket: "bucket", Delete: { Objects } });
    await parts.writtenBack();
    assert.deepEqual(await keysOf(parts.weir, "bucket"), []);
    assert.ok((await keysOf(direct, Bucket)).every((key) => key.startsWith(".weir-tmp-")));

    const listed = await gateway.fetch("/api/v1/trash?path=/bucket&files=2");
    const { total, entries } = trashList.parse(await listed.json());
    assert.equal(total, 1);
    assert.deepEqual(
      entries[0]!.contents?.map(({ path }) => path),
      ["/bucket/tree/a", "/bucket/tree/below/b"],
    );
    const json = { path: "/bucket/tree" };
    const restored = await gateway.fetch("/api/v1/trash/restore", { method: "POST", json });
    assert.deepEqual(await restored.json(), { done: 6, left: 0 });
    await assertWhole("/bucket/tree");
    await parts.writtenBack();
    // Readers may know an object by the fingerprint of its encrypted copy.
    const notes = keys.map((key) => `.weir-tmp-former/${key}`);
    assert.deepEqual(await keysOf(direct, Bucket), [...notes, ...keys]);

    await gateway.fetch("/api/v1/files?path=/bucket/tree&recursive=true", { method: "DELETE" });
    const emptied = await gateway.fetch("/api/v1/trash?path=/bucket", { method: "DELETE" });
    assert.deepEqual(await emptied.json(), { done: 6, left: 0 });
    await eventually("an empty bucket", async () =>
      (await keysOf(direct, Bucket)).every((key) => key.startsWith(".weir-tmp-unlinked/")),
    );
  });

  /** Deletes an object that a bucket policy hides, and returns all that the public can read then. */
  async function exposedByDeleting(path: string, Body: Buffer, more = {}): Promise<Buffer> {
    const { admin, direct, server } = parts;
    const Bucket = await parts.newBucket();
    const rule = (Effect: string, keys: string) => {
      const Resource = `arn:aws:s3:::${Bucket}/${keys}`;
      return { Effect, Principal: "*", Action: "s3:GetObject", Resource };
    };
    const ofVisitor = { StringLike: { "aws:UserAgent": "visitor" } };
    const Statement = [rule("Allow", "*"), { ...rule("Deny", "private/*"), Condition: ofVisitor }];
    await direct.putBucketPolicy({
      Bucket,
      Policy: JSON.stringify({ Version: "2012-10-17", Statement }),
    });
    await direct.putObject({ Bucket, Key: "private/a", Body });
    const visit = (key: string) =>
      fetch(`${server.endpoint}/${Bucket}/${key}`, { headers: { "user-agent": "visitor" } });
    assert.equal((await visit("private/a")).status, 403);
    await admin.mounts.add(path, `s3://${Bucket}`, { options: { ...server, ...more } });
    await admin.policies.set(path, { trashSeconds: 3600 });
    await admin.remove(`${path}/private/a`);
    await parts.writtenBack();
    const read = async (key: string) => Buffer.from(await (await visit(key)).arrayBuffer());
    return Buffer.concat(await Promise.all((await keysOf(direct, Bucket)).map(read)));
  }

  it("does not reveal an object that a bucket policy protected by its prefix", async () => {
    const content = Buffer.from("salaries ".repeat(2_000_000));
    const exposed = await exposedByDeleting("/guarded", content);
    assert.ok(exposed.length >= content.length);
    assert.equal(exposed.includes("salaries"), false);
    const update = "fs update-mount /guarded --option encryptHidden=false";
    await assert.rejects(cli(update), /encryptHidden cannot change/);
    await parts.cluster.replaceWorkers();
    await cli("trash restore /guarded/private/a");
    assert.ok(content.equals(await buffer(parts.admin.readFile("/guarded/private/a"))));
    await parts.writtenBack();
    assert.deepEqual(await parts.admin.writeback.conflicts(), []);
    // The restored object has another ETag, which a sync must not take for an outside change.
    await parts.admin.sync("/guarded/private");
    assert.equal((await parts.admin.stat("/guarded/private/a")).version, 1);
  });

  it("leaves the copy to the bucket with encryptHidden=false", async () => {
    const exposed = await exposedByDeleting("/plain", Buffer.from("salaries"), {
      encryptHidden: "false",
    });
    assert.equal(exposed.includes("salaries"), true);
  });

  it("lets an ordinary user restore part of a tree, and overwrites only with --force", async () => {
    const { admin, cluster } = parts;
    await admin.mkdir("/home", { mode: 0o777 });
    await admin.policies.set("/home", { trashSeconds: 7 * 86_400 });
    const config = await configOfUser(cluster, { uid: 15_001 });
    const user = await WeirClient.connect({ config, logger: silentLogger, name: "user" });
    try {
      await user.mkdir("/home/tree/below/deep", { parents: true, mode: 0o700 });
      for (const name of names) await user.writeFile(`/home/tree/${name}`, Buffer.from(name));
      await user.remove("/home/tree", { recursive: true });
      const { stdout } = await weir(cluster.configPath, "trash", "ls", "/home/tree");
      assert.match(stdout, /^\d+ +\S+ +user-15001 +3 +20 B +7 days +\/home\/tree\/$/m);
      assert.deepEqual(
        stdout.match(/(?<= B +)\/home\/tree\/.+/g),
        names.map((name) => `/home/tree/${name}`),
      );
      assert.deepEqual(await user.trash.restore("/home/tree/below/b"), { done: 1, left: 0 });
      await user.writeFile("/home/tree/a", Buffer.from("other"));
      await assert.rejects(user.trash.restore("/home/tree"), { code: "AlreadyExists" });
      assert.equal(await user.exists("/home/tree/below/deep"), false);
      await user.trash.restore("/home/tree", { force: true });
      await assertWhole("/home/tree", user);
      await user.trash.restore("/home/tree/a", { to: "/home/other" });
      assert.equal(await text(user.readFile("/home/other")), "other");
      await user.remove("/home/other");
      await user.trash.restore("/home/other", { to: "/home/tree/below" });
      assert.equal(await text(user.readFile("/home/tree/below/other")), "other");
    } finally {
      await user.close();
    }
  });

  for (const kind of ["local", "bucket"]) {
    const top = `/${kind}-versions`;
    const read = (name: string) => text(parts.admin.readFile(`${top}/${name}`));

    it(`keeps hard links and the version before an overwrite in a ${kind} UFS`, async () => {
      const { admin, server } = parts;
      if (kind === "local") await mountTree(top.slice(1));
      else {
        const options = { ...server, pathStyle: "true" };
        await admin.mounts.add(top, `s3://${await parts.newBucket()}`, { options });
        await admin.policies.set(top, { trashSeconds: 3600 });
      }
      for (const name of ["linked", "stored"])
        await admin.writeFile(`${top}/${name}`, Buffer.from(name));
      await admin.writeFile(`${top}/cached`, Buffer.from("cached"), { writeType: "MUST_CACHE" });
      await admin.link(`${top}/linked`, `${top}/other`);
      await admin.remove(`${top}/linked`);
      await parts.writtenBack();
      await (await admin.open(`${top}/other`, "r+")).close();
      assert.equal((await admin.stat(`${top}/other`)).nlink, 1);
      const object = { Bucket: top.slice(1), Key: "other" };
      const { ETag: IfMatch } = await parts.weir.headObject(object);
      await parts.weir.putObject({ ...object, IfMatch, Body: "new" });

      for (const name of ["stored", "cached"]) {
        const { inode } = await admin.stat(`${top}/${name}`);
        const file = await admin.inodes.open(inode, { read: true, write: true, truncate: true });
        await file.write(0, Buffer.from("par"));
        if (name === "stored") await file.flush();
        await admin.remove(`${top}/${name}`);
        await parts.writtenBack();
        await file.write(3, Buffer.from("tial"));
        await file.close();
      }
      await parts.writtenBack();
      await parts.cluster.replaceWorkers();
      const deleted = await cli<TrashEntry[]>(`trash ls ${top}`);
      const partial = deleted.find(({ path }) => path.includes("/.stored.partial-"))!.path;
      await cli(`trash restore ${top}`);
      for (const name of ["linked", "stored", "cached"]) assert.equal(await read(name), name);
      assert.deepEqual(
        [await read("other"), await text(admin.readFile(partial))],
        ["new", "partial"],
      );
      await parts.writtenBack();
      assert.deepEqual(await admin.writeback.conflicts(), []);
    });
  }

  it("lets a client go on writing a file that another one deletes", async () => {
    await mountTree("open");
    const { config } = parts.cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "writer" });
    try {
      const file = await client.open("/open/tree/a", "r+");
      await parts.admin.remove("/open/tree/a");
      await file.write(1, Buffer.from("b"));
      await file.close();
    } finally {
      await client.close();
    }
    await cli("trash restore /open/tree/a");
    assert.equal(await text(parts.admin.readFile("/open/tree/a")), "ab");
  });

  it("deletes expired files from the UFS", async () => {
    const ufs = await mountTree("brief");
    await cli("policy set /brief --trash 1s");
    await cli("fs rm -r /brief/tree");
    await eventually("expiry", async () => (await parts.admin.trash.list("/brief")).length === 0);
    await parts.writtenBack();
    assert.deepEqual(await hiddenIn(ufs), []);
    const { stderr } = await weir(parts.cluster.configPath, "trash", "restore", "/brief/tree");
    assert.match(stderr, /the trash has no such entry/);
  });

  it("undoes rm -r on a mount with deferred commits, and keeps open files readable [needs: fuse]", async () => {
    await mountTree("posix");
    const mount = parts.cluster.process("fuse", "fuse", [], { WEIR_FUSE_DEFER_COMMITS: "true" });
    const tree = local("mnt/posix/tree");
    mount.start();
    try {
      await mount.ready(60_000);
      await writeFile(join(tree, "below/new"), "new");
      const file = await open(join(tree, "a"));
      await promisify(execFile)("rm", ["-r", tree]);
      assert.equal(await file.readFile("utf8").finally(() => file.close()), "a");
      assert.equal(await parts.admin.exists("/posix/tree"), false);
      assert.deepEqual(await cli("trash restore /posix/tree"), { done: 7, left: 0 });
      await eventually("the mount to show it", () => readFile(join(tree, "below/new")));
      for (const name of names) assert.equal(await readFile(join(tree, name), "utf8"), name);

      await parts.writtenBack();
      await writeFile(join(tree, "a"), "complete");
      await unlink(join(tree, "a"));
      assert.equal(await parts.admin.exists("/posix/tree/a"), false);
      await cli("trash restore /posix/tree/a");
      assert.equal(await text(parts.admin.readFile("/posix/tree/a")), "complete");
    } finally {
      await mount.kill();
      if ((await mountedAt(local("mnt"))) !== undefined)
        await unmount(local("mnt"), { lazy: true });
    }
  });

  it("keeps files of a union's read-only layer, without changing that layer", async () => {
    await mkdir(local("lower/tree/below/deep"), { recursive: true });
    await mkdir(local("upper"));
    for (const name of names) await writeFile(local("lower/tree", name), name);
    const layers = [
      { name: "upper", uri: `file://${local("upper")}` },
      { name: "lower", uri: `file://${local("lower")}`, readOnly: true },
    ];
    await parts.admin.mounts.addUnion("/union", { layers, writeLayer: "upper" });
    await cli("policy set /union --trash 1h");
    await cli("fs rm -r /union/tree");
    await parts.writtenBack();
    const [kept] = await hiddenIn(local("upper"));
    assert.equal((await stat(local("upper", kept!))).mode & 0o777, 0o700);
    await cli("trash restore /union/tree");
    await parts.writtenBack();
    await cli("fs sync -r /union");
    await assertWhole("/union/tree");
    assert.equal(await readFile(local("lower/tree/a"), "utf8"), "a");
    assert.deepEqual(await parts.admin.writeback.conflicts(), []);
  });
});

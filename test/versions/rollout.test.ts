/** Rolls the generations of a data set in a versioned bucket out and back, under running readers. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { WeirClient } from "../../src/client/client.ts";
import { mountedAt } from "../../src/fuse/mount-point.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { unmount } from "../../src/lib/os/unmount.ts";
import { weir } from "../integration/support/weir-command.ts";
import { eventually } from "../support/eventually.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { modelOf, ModelReaders, tokenizer } from "../support/model-readers.ts";
import { startMinio } from "../support/servers/minio.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";
import { newBucket } from "./versioned-bucket.ts";

const run = promisify(execFile);
const user = { uid: 1234, gid: 1234, cwd: "/" };
const asUser = async (...args: [string, ...string[]]) =>
  (await run(args[0], args.slice(1), user)).stdout;

describe("The generations of a data set [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  const cleanups = new AsyncDisposableStack();
  let home: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  let store: OwnS3Server;
  let tap: S3Tap;
  const read = (path: string) => fs.readFile(join(home, path), "utf8");
  const numbersOf = async (path: string) =>
    (await admin.dataSets.generations(path)).generations.map(({ number }) => number).join();
  const isClosed = async (path: string, number: number) =>
    (await admin.dataSets.generations(path)).generations.find((each) => each.number === number)!
      .isClosed === true;

  async function command(...args: string[]): Promise<string> {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  }

  async function mount(name: string, options: string, environment = {}) {
    const point = join(home, name);
    const args = ["--mount", point, "-o", `allow_other,${options}`];
    const process = cluster.process(`fuse-${name}`, "fuse", args, environment);
    const stop = async () => {
      await process.kill();
      if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
    };
    cleanups.defer(stop);
    process.start();
    await process.ready(60_000);
    return stop;
  }

  async function dataSet(path: string, files: Record<string, string>, { shared = true } = {}) {
    const bucket = await newBucket(store);
    const put = (more: Record<string, string>) =>
      Promise.all(Object.entries(more).map(([key, content]) => bucket.put(key, content)));
    await put(files);
    const options = { ...bucket.options, endpoint: tap.endpoint };
    await admin.mounts.add(path, bucket.uri, { immutable: true, shared, options });
    await admin.dataSets.wait(path);
    return { put, remove: bucket.remove };
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-rollout-"));
    cleanups.defer(() => fs.rm(home, { recursive: true, force: true }));
    await fs.chmod(home, 0o755);
    store = await startMinio();
    cleanups.defer(() => store.close());
    tap = await S3Tap.start(store.endpoint);
    cleanups.defer(() => tap.close());
    const overrides = { master: { retiredGraceMs: 5000 } };
    cluster = await LocalCluster.start({ directory: home, masters: 1, workers: 1, overrides });
    cleanups.defer(() => cluster.close());
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    cleanups.defer(() => admin.close());
    const remote = { WEIR_CLIENT_SHORT_CIRCUIT: "false", WEIR_CLIENT_MACHINE: "host-b" };
    await Promise.all([mount("a", "ro"), mount("b", "ro", remote)]);
  });
  after(() => cleanups.disposeAsync());

  it("give each load on two mounts one model, while it is rolled out and back", async () => {
    const bucket = await dataSet("/model", { ...modelOf("old", 4), ...tokenizer });
    const places = ["a", "b"].map((name) => ({ path: join(home, name, "model") }));
    using readers = new ModelReaders(places, user);
    const getsOf = (key: RegExp) =>
      tap.requests.filter(({ method, path }) => method === "GET" && key.test(path)).length;
    await readers.untilServed("old");
    const unchangedGets = getsOf(/tokenizer$/);
    await Promise.all([bucket.put(modelOf("new", 3)), bucket.remove("weights/3")]);
    const report = await command("fs", "sync", "/model");
    assert.match(report, /^Generation 2 of \/model is current\nGeneration 1 was used lately by:$/m);
    assert.match(report, /^ {2}host-b: mount of \/ at .*\/b, uid 1234$/m);
    await readers.untilServed("new");
    const gets = getsOf(/config$|weights/);
    assert.match(await command("data-set", "rollback", "/model"), /^Generation 1 .* is current/);
    await readers.untilServed("old");
    readers.assertServed(["old", "new", "old"]);
    assert.ok(unchangedGets > 0);
    assert.deepEqual([getsOf(/tokenizer$/), getsOf(/config$|weights/)], [unchangedGets, gets]);
    assert.equal((await admin.dataSets.sync("/model")).generation.number, 3);
  });

  it("let a training go on after a sync has removed one of its images", async () => {
    const images = { "train/cat/1": "1", "train/cat/2": "2", "train/dog/3": "3" };
    const bucket = await dataSet("/images", images);
    const files = await admin.dataSets.fileList("/images/train");
    const paths = (await files.slice(0, 3)).map(({ path }) => join(home, "a", path));
    // A working directory in the generation must not follow a lookup of the ordinary path.
    const cwd = join(home, "a", files.directory);
    const job = spawn("sh", ["-c", "read go && pwd -P && cat ../train/cat/2"], { ...user, cwd });
    await fs.readdir(join(home, "a/images/train/cat"));
    // The rest of this test may take longer than the cluster's grace period.
    const { inode } = await admin.stat(files.directory);
    admin.dataSets.hold(inode);
    await bucket.remove("train/cat/2");
    await admin.sync("/images");
    const walk = () => asUser("find", join(home, "a/images"), "-type", "f", "-printf", "%f");
    await eventually("the new generation", async () => (await walk()) === "13");
    assert.equal(await asUser("cat", ...paths), "123");
    job.stdin.end("\n");
    assert.equal(await text(job.stdout), `${cwd}\n2`);
    assert.equal(await text(admin.readFile((await files.at(1)).path)), "2");
    assert.equal(await asUser("ls", "-A", join(home, "a/images")), "train\n");
    assert.equal(await asUser("ls", join(home, "a/images/.weir-generations")), "1\n2\ncurrent\n");
  });

  it("stay for an idle mount that keeps one, also across its restart, and go afterwards", async () => {
    const bucket = await dataSet("/kept", { f: "1" });
    const environment = { WEIR_FUSE_GENERATION_FILE: join(home, "generation") };
    const start = () => mount("kept", "subdir=/kept,keep_generation", environment);
    const stop = await start();
    for (const f of ["2", "3", "4"]) await bucket.put({ f }).then(() => admin.sync("/kept"));
    await eventually(
      "the removal of the unused one",
      async () => (await numbersOf("/kept")) === "1,3,4",
    );
    assert.match(await command("data-set", "ls", "/kept"), /Generation 1 .*\n.*mount of \/kept at/);
    assert.equal(await read("kept/f"), "1");
    // A mount may take longer to start than this cluster's grace period.
    await admin.dataSets.name("/kept", "restarting", 1);
    await stop();
    const stopAgain = await start();
    await admin.dataSets.unname("/kept", 1);
    assert.equal(await asUser("cat", join(home, "kept/f")), "1");
    await stopAgain();
    await eventually("the removal of the first", async () => (await numbersOf("/kept")) === "3,4");
    const { stderr } = await weir(cluster.configPath, "fs", "cat", "/kept/.weir-generations/1/f");
    assert.match(stderr, /no generation "1"|no such file/i);
  });

  it("are closed to others if they precede the sharing, are unused, or an administrator says so", async () => {
    const bucket = await dataSet("/rights", { secret: "secret", f: "1" }, { shared: false });
    const cat = (number: number) =>
      asUser("cat", join(home, `a/rights/.weir-generations/${number}/f`));
    const denied = (number: number) => assert.rejects(cat(number), /Permission denied/);
    await denied(1);
    await bucket.remove("secret").then(() => admin.sync("/rights"));
    await admin.mounts.update("/rights", { shared: true });
    await eventually("the sharing", () => cat(2));
    // Root's read leaves the names in the kernel, and the generation in the mount.
    assert.equal(await read("a/rights/.weir-generations/1/f"), "1");
    await denied(1);
    const other = admin.as({ uid: 1234, gid: 1234, groups: [] });
    await assert.rejects(other.dataSets.fileList("/rights", 1), { code: "PermissionDenied" });
    assert.equal(await asUser("ls", join(home, "a/rights/.weir-generations")), "2\ncurrent\n");

    await bucket.put({ f: "3" }).then(() => admin.sync("/rights"));
    await command("data-set", "name", "/rights", "v2", "--generation", "2");
    assert.equal(await cat(2), "1");
    await command("data-set", "close", "/rights", "v2");
    await denied(2);

    await bucket.put({ f: "4" }).then(() => admin.sync("/rights"));
    await eventually("the end of the grace period", () => isClosed("/rights", 3));
    await eventually("a denial", () => denied(3).then(() => true));
    await admin.dataSets.rollBack("/rights");
    assert.equal(await eventually("the rollback", () => cat(3)), "3");
  });
});

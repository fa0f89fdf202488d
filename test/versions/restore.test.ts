/** Tests `weir fs restore` on real versioned buckets. The state machine's tests have more cases of rights. */
import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { execFileSync } from "node:child_process";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../src/client/client.ts";
import { Weir } from "../../src/client/sdk.ts";
import { undefinedOn } from "../../src/lib/errors.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { GuideShell } from "../ecosystem/guide-shell.ts";
import { weir } from "../integration/support/weir-command.ts";
import { launchBrowser, openDashboard } from "../support/browser.ts";
import { eventually } from "../support/eventually.ts";
import { startGateway } from "../support/gateway.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { codeBlocks } from "../support/page-commands.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { clientOf, persisted, read, restore, treeAt, untilEnded, write } from "./restore-scene.ts";
import { instant, newBucket, servers } from "./versioned-bucket.ts";

const [annId, bobId] = [2001, 2002];

describe("A restore [needs: s3]", function () {
  this.timeout(180_000);
  const cleanups = new AsyncDisposableStack();
  const started: Record<string, OwnS3Server> = {};
  let cluster: LocalCluster;
  let admin: WeirClient;
  let ann: WeirClient;
  let bob: WeirClient;

  before(async () => {
    const directory = await fs.mkdtemp(join(tmpdir(), "weir-restore-"));
    cleanups.defer(() => fs.rm(directory, { recursive: true, force: true }));
    for (const [name, start] of Object.entries(servers)) {
      started[name] = await start();
      cleanups.defer(() => started[name]!.close());
    }
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    cleanups.defer(() => cluster.close());
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    [ann, bob] = [await clientOf(cluster, annId), await clientOf(cluster, bobId)];
    for (const client of [admin, ann, bob]) cleanups.defer(() => client.close());
  });
  after(() => cleanups.disposeAsync());

  /** Mounts a new bucket, or a prefix of it, with the directory `shared` that everybody may write. */
  async function scene(server = "Ceph", { isVersioned = true, prefix = "", at = "" } = {}) {
    const bucket = await newBucket(started[server]!, { isVersioned });
    const top = at || `/b-${randomUUID().slice(0, 8)}`;
    await admin.mounts.add(top, bucket.uri + prefix, { options: bucket.options });
    const shared = `${top}/shared`;
    await admin.mkdir(shared);
    await admin.setAttributes(shared, { mode: 0o777 });
    return { bucket, top, shared, now: () => persisted(cluster, top) };
  }

  const modeOf = async (path: string) => (await admin.stat(path)).mode;

  for (const server of Object.keys(servers)) {
    it(`undoes a removal and overwrites at once, and keeps newer names, on ${server}`, async () => {
      const { shared, now } = await scene(server, { prefix: "/team" });
      const tree = `${shared}/tree`;
      await ann.mkdir(`${tree}/sub/deep`, { parents: true });
      // The large file takes a multipart copy.
      const files = { a: "a", same: "s", empty: "", "sub/deep/\xff +%?": "odd" };
      for (const [name, content] of Object.entries(files))
        await write(ann, `${tree}/${name}`, content, 0o640);
      await write(ann, `${tree}/sub/large`, randomBytes(20 * 2 ** 20));
      await ann.symlink("../a", `${tree}/sub/link`);
      const before = await treeAt(ann, tree);
      const asOf = await now();
      await ann.remove(`${tree}/sub`, { recursive: true });
      await write(ann, `${tree}/a`, "a mistake");
      await ann.setAttributes(`${tree}/empty`, { mode: 0o666 });
      await write(ann, `${tree}/newer`, "stays");
      assert.equal(await read(ann, `${tree}/a`), "a mistake");

      const dry = await restore(ann, tree, { asOf, dryRun: true });
      assert.deepEqual([dry.matched, dry.done, dry.unchanged, dry.directories], [5, 0, 1, 2]);
      assert.equal(await ann.exists(`${tree}/sub`), false);
      const job = await restore(ann, tree, { asOf });
      assert.deepEqual([job.failures, job.skips, job.done, job.unchanged], [[], {}, 5, 1]);

      const { "/newer": newer, ...after } = await treeAt(ann, tree);
      assert.notEqual(newer, undefined);
      // MinIO keeps no versions of directory markers.
      const closed = server === "MinIO" ? ["/sub", "/sub/deep"] : [];
      for (const name of closed) before[name] = before[name]!.replace(" 755 ", " 700 ");
      assert.deepEqual(after, before);
      assert.equal(job.privateDirectories, closed.length);
      const again = await restore(ann, tree, { asOf });
      assert.deepEqual([again.done, again.unchanged, again.directories], [0, 6, 0]);
    });
  }

  it("restores one file beside its path, or with its missing directories", async () => {
    const { shared, now } = await scene();
    await ann.mkdir(`${shared}/a/b`, { parents: true, mode: 0o750 });
    await write(ann, `${shared}/a/b/f`, "old");
    await write(ann, `${shared}/a/b/f2`, "other");
    const before = await treeAt(ann, `${shared}/a`);
    const asOf = await now();
    await ann.remove(`${shared}/a`, { recursive: true });
    const sdk = new Weir(ann);

    const beside = await sdk.restoreAsOf(`${shared}/a/b/f`, { asOf, to: `${shared}/copy` });
    assert.deepEqual(beside, { files: 1, bytes: 3, unchanged: 0, skipped: 0, skips: [] });
    assert.equal(await modeOf(`${shared}/copy`), 0o640, "it has left a private directory");
    await sdk.restoreAsOf(`${shared}/a`, { asOf, to: `${shared}/a-old` });
    assert.deepEqual(await treeAt(ann, `${shared}/a-old`), before);
    await sdk.restoreAsOf(`${shared}/a/b/f`, { asOf });
    delete before["/b/f2"];
    assert.deepEqual(await treeAt(ann, `${shared}/a`), before);
    await assert.rejects(sdk.restoreAsOf(`${shared}/never`, { asOf }), { code: "NotFound" });
  });

  it("restores into a directory as cp does, and says what to check if it finds nothing", async () => {
    const { top, shared, now } = await scene();
    for (const name of ["d", "out", "taken", "taken/f"]) await ann.mkdir(`${shared}/${name}`);
    await admin.mkdir(`${shared}/closed`, { mode: 0o700 });
    await write(ann, `${shared}/d/f`, "old");
    const asOf = await now();
    await ann.remove(`${shared}/d/f`);
    await write(ann, `${shared}/new`, "new");
    const to = (path: string, target: string, client = ann) =>
      restore(client, `${shared}/${path}`, { asOf, to: target });
    await to("d/f", `${shared}/out`);
    await to("d/f", top, admin);
    const flags = ["--as-of", asOf.toISOString(), "--to", `${shared}/out/`];
    await weir(cluster.configPath, "fs", "restore", `${shared}/d`, ...flags);
    for (const path of [`${shared}/out/f`, `${top}/f`, `${shared}/out/d/f`])
      assert.equal(await read(ann, path), "old");
    assert.equal((await to("d", `${shared}/out/d`)).done, 0, "a repeated restore nests no tree");
    const reasonOf = async (name: string) =>
      (await to("d/f", `${shared}/${name}`)).skips[`${shared}/d/f`]!;
    assert.match(await reasonOf("taken"), /its target is a directory.*choose another target/);
    assert.match(await reasonOf("closed"), /closed to you/);

    const hints = { "d/*": /patterns are not/, "e/f": /spelling/, new: /see; check the time/ };
    for (const [name, message] of Object.entries(hints))
      await assert.rejects(new Weir(ann).restoreAsOf(`${shared}/${name}`, { asOf }), { message });
  });

  it("leaves other users' files and private names to an administrator", async () => {
    const { shared, now } = await scene();
    await bob.mkdir(`${shared}/private`, { mode: 0o700 });
    await write(bob, `${shared}/private/secret-name`, "secret");
    await write(bob, `${shared}/bobs`, "b", 0o600);
    await write(ann, `${shared}/anns`, "a");
    const before = await treeAt(admin, shared);
    const asOf = await now();
    for (const name of ["private", "bobs", "anns"])
      await admin.remove(`${shared}/${name}`, { recursive: true });

    const job = await restore(ann, shared, { asOf });
    assert.deepEqual(Object.keys(job.skips), [`${shared}/bobs`, `${shared}/private`]);
    assert.deepEqual(Object.keys(await treeAt(admin, shared)), ["", "/anns"]);
    const guesses = ["secret-name", "other-name"].map(async (name) => {
      const guess = await restore(ann, `${shared}/private/${name}`, { asOf, to: `${shared}/x` });
      return [guess.scanned, guess.skipped, guess.failures.map(({ detail }) => detail)];
    });
    assert.deepEqual(await guesses[0], await guesses[1]);
    await restore(admin, shared, { asOf });
    assert.deepEqual(await treeAt(admin, shared), before);
  });

  it("skips open and unpersisted files, and names of another kind", async () => {
    const { shared, now } = await scene();
    for (const name of ["open", "cached", "was-file", "plain"])
      await write(ann, `${shared}/${name}`, "old");
    await ann.mkdir(`${shared}/was-directory`);
    await write(ann, `${shared}/was-directory/f`, "old");
    await write(ann, `${shared}/_SUCCESS`, "");
    const asOf = await now();
    for (const name of ["cached", "was-file", "was-directory", "plain", "_SUCCESS"])
      await ann.remove(`${shared}/${name}`, { recursive: true });
    await ann.writeFile(`${shared}/cached`, [Buffer.from("new")], { writeType: "MUST_CACHE" });
    await ann.mkdir(`${shared}/was-file`);
    await write(ann, `${shared}/was-directory`, "new");
    await write(ann, `${shared}/open`, "new");
    const handle = await ann.open(`${shared}/open`, "r+");
    await handle.write(0, Buffer.from("NEW"));

    const { skips, done } = await restore(ann, shared, { asOf });
    await handle.close();
    const reasons = {
      cached: /not in the bucket/,
      open: /is open/,
      "was-directory": /was a directory/,
      "was-file": /was a file/,
      _SUCCESS: /commit marker/,
    };
    assert.deepEqual(
      Object.keys(skips),
      Object.keys(reasons).map((name) => `${shared}/${name}`),
    );
    for (const [name, reason] of Object.entries(reasons))
      assert.match(skips[`${shared}/${name}`]!, reason);
    assert.deepEqual([done, await read(ann, `${shared}/open`)], [1, "NEW"]);
  });

  it("mixes no versions for a program that has a file open, and has not written yet", async () => {
    const { shared, now } = await scene();
    const [kept, replaced] = [`${shared}/kept`, `${shared}/replaced`];
    for (const path of [kept, replaced]) await write(ann, path, "old");
    const asOf = await now();
    for (const path of [kept, replaced]) await write(ann, path, "a mistake");
    await ann.setAttributes(replaced, { mode: 0o666 });
    await now();
    const handles = [await ann.open(kept, "r+"), await bob.open(replaced, "r+")];

    assert.equal((await restore(ann, shared, { asOf })).done, 2);
    await handles[0]!.write(0, Buffer.from("O"));
    await handles[0]!.close();
    // Bob may no longer write that name, and his handle has the replaced file, or none.
    await handles[1]!.write(0, Buffer.from("B")).catch(undefinedOn("NotFound", "Stale"));
    await handles[1]!.close().catch(undefinedOn("NotFound", "Stale"));
    await now();
    assert.deepEqual([await read(admin, kept), await read(admin, replaced)], ["Old", "old"]);
  });

  it("undoes another program's changes to objects without Weir's metadata, markers last", async () => {
    const { bucket, top } = await scene();
    const long = "n".repeat(300);
    const keys = ["t/_SUCCESS", "t/p/_SUCCESS", "t/p/data", "t/z", "t/p", "t//odd", `t/${long}`];
    for (const key of keys) await bucket.put(key, `old ${key}`, { colour: "blue" });
    await bucket.put("t/gone", "deleted before");
    await bucket.remove("t/gone");
    await bucket.put("t/edited", "old");
    await admin.sync(top);
    const before = await treeAt(admin, `${top}/t`);
    const asOf = await instant();
    for (const key of keys) await bucket.remove(key);
    await bucket.put("t/edited", "new");

    const job = await restore(admin, `${top}/t`, { asOf });
    assert.deepEqual([job.failures, job.skips, job.done], [[], {}, keys.length + 1]);
    const filesOf = (tree: Record<string, string>) =>
      Object.entries(tree).filter(([, each]) => each.startsWith("file"));
    assert.deepEqual(filesOf(await treeAt(admin, `${top}/t`)), filesOf(before));
    const { Contents = [] } = await bucket.s3.listObjectsV2({ Bucket: bucket.name, Prefix: "t/" });
    const files = Contents.filter(({ Key }) => !Key!.endsWith("/"));
    const order = files.sort((a, b) => +a.LastModified! - +b.LastModified!).map(({ Key }) => Key);
    assert.deepEqual(order.slice(-2), ["t/p/_SUCCESS", "t/_SUCCESS"]);
    assert.deepEqual(order.toSorted(), [...keys, "t/edited"].toSorted());
    const { Metadata } = await bucket.s3.headObject({ Bucket: bucket.name, Key: "t/z" });
    assert.deepEqual([Metadata!["colour"], Metadata!["weir-uid"]], ["blue", undefined]);
  });

  it("can be cancelled, and then repeated for the rest", async () => {
    const { bucket, top } = await scene("MinIO");
    const keys = Array.from({ length: 300 }, (_, i) => `many/${i}`);
    await Promise.all(keys.map((key) => bucket.put(key, key)));
    const asOf = await instant();
    await Promise.all(keys.map((key) => bucket.remove(key)));
    const { id } = await admin.treeOps.startRestore(`${top}/many`, { asOf });
    await eventually("a copy", async () => (await admin.treeOps.get(id)).matched > 0, 30_000);
    await admin.treeOps.cancel(id);
    const { state, done } = await untilEnded(admin, id);
    const { KeyCount } = await bucket.s3.listObjectsV2({ Bucket: bucket.name, Prefix: "many/" });
    assert.deepEqual([state, KeyCount], ["cancelled", done + 1]);
    const rest = await restore(admin, `${top}/many`, { asOf });
    assert.deepEqual([rest.unchanged, rest.done], [done, keys.length - done]);
  });

  it("says what it needs, and refuses the future", async () => {
    const refusal = async (path: string, time: string) => {
      const ended = await weir(cluster.configPath, "fs", "restore", path, "--as-of", time);
      return ended.stderr + ended.stdout;
    };
    const [plain, versioned] = [await scene("Ceph", { isVersioned: false }), await scene()];
    assert.match(await refusal("/local", "1h ago"), /S3 bucket with versioning.*--trash 7d/);
    assert.match(await refusal(plain.shared, "1h ago"), /no versioning.*enable versioning/);
    assert.match(await refusal(versioned.shared, "2999-01-01"), /in the future/);
    const soon = new Date(Date.now() + 300_000).toISOString();
    assert.match(await refusal(versioned.shared, soon), /in the future; the store's clock shows/);
    assert.match(await refusal(versioned.shared, "last Tuesday"), /expected a time such as/);
  });

  it("is offered by the REST API", async () => {
    const { shared, now } = await scene();
    await write(admin, `${shared}/f`, "old");
    const asOfMs = (await now()).getTime();
    const gateway = await startGateway(cluster);
    cleanups.defer(gateway.stop);
    const post = (json: object) => gateway.fetch("/api/v1/data-jobs", { method: "POST", json });
    const job = { kind: "restore", path: `${shared}/f`, to: `${shared}/g` };
    assert.equal((await post(job)).status, 400);
    assert.equal((await post({ kind: "free", path: shared, dryRun: true })).status, 400);
    const { id } = (await (await post({ ...job, asOfMs })).json()) as { id: never };
    const { path, from } = await untilEnded(admin, id);
    assert.deepEqual([path, from, await read(admin, job.to)], [job.to, job.path, "old"]);
  });

  it("is started and reported in the dashboard [needs: browser]", async () => {
    const { shared } = await scene();
    for (const name of ["f", "g"]) await write(admin, `${shared}/${name}`, "old");
    // The form has whole seconds.
    const asOf = new Date(Math.ceil(+(await persisted(cluster, shared)) / 1000) * 1000);
    await eventually("the next second", () => Date.now() > +asOf + 20, 5000);
    for (const name of ["f", "g"]) await admin.remove(`${shared}/${name}`);
    await admin.mkdir(`${shared}/g`);
    const gateway = await startGateway(cluster, { name: "dashboard" });
    cleanups.defer(gateway.stop);
    await using browser = await launchBrowser();
    const { page, visit, errors } = await openDashboard(browser, gateway);
    await visit("/data-jobs");
    await page.getByRole("button", { name: "Start job", exact: true }).click();
    await page.getByLabel("Operation").selectOption("restore");
    const local = new Date(+asOf - asOf.getTimezoneOffset() * 60_000).toISOString();
    await page.getByLabel("As it was at").fill(local.slice(0, 19).replace(/:00$/, ""));
    await page.getByLabel("Path", { exact: true }).fill(shared);
    await page.getByLabel("Path", { exact: true }).press("Enter");
    const row = page.locator("tr", { hasText: shared }).filter({ hasText: "incomplete" });
    await row.getByText("1 skipped").click();
    await row.getByText("is a directory now").waitFor();
    assert.deepEqual([errors, await read(admin, `${shared}/f`)], [[], "old"]);
  });

  it("follows its guide, and a FUSE mount sees the result at once [needs: fuse]", async () => {
    await scene("Ceph", { at: "/lake" });
    const shell = new GuideShell("trash.md", cluster, {});
    const mountPoint = join(shell.directory, "mnt");
    await fs.mkdir(mountPoint);
    const mount = cluster.process("fuse", "fuse", ["--mount", mountPoint]);
    mount.start();
    cleanups.defer(async () => {
      await mount.kill();
      execFileSync("fusermount", ["-uz", mountPoint]);
    });
    await mount.ready();
    const script = codeBlocks("guides/trash.md", "From a versioned bucket", "sh").join("");
    const output = await shell.run(script);
    assert.match(output, /would restore: .*\/lake\/survey\/raw\/a\.csv/);
    assert.match(output, /: 2 files \(\d+ B\) and 1 directory restored\n/);
    assert.match(output, /^first draft\n1,2\n$/m);
  });
});

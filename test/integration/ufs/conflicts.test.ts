/** Conflicts with outside changes as a user of a running cluster sees them. */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { damageIn } from "../../support/fsck.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir } from "../support/weir-command.ts";

describe("A conflict with an outside change", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const inUfs = (path: string) => join(directory, "ufs", path);
  const read = (path: string) => text(client.readFile(`/d/${path}`));
  const problems = async () => (await client.problems()).map(({ kind }) => kind);
  const copyOf = (name: string) =>
    eventually("a conflict copy", async () =>
      (await readdir(inUfs(""))).find((each) => each.startsWith(`.${name}.conflict-`)),
    );
  const showsTheirs = (path: string) =>
    eventually("the outside version", async () => (await read(path).catch(() => "")) === "theirs");
  const settled = () =>
    eventually("write-back", async () => (await client.writeback.count()) === 0);

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-conflicts-"));
    await mkdir(inUfs("tree/below"), { recursive: true });
    for (const path of ["open", "uncached", "tree/below/known"])
      await writeFile(inUfs(path), "base");
    cluster = await LocalCluster.start({ directory, masters: 1 });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    await client.mounts.add("/d", `file://${inUfs("")}`);
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("moves an open writer to the conflict copy, and is reported until that is renamed", async () => {
    await read("open");
    const handle = await client.open("/d/open", "a");
    await handle.write(undefined, Buffer.from("+one"));
    await writeFile(inUfs("open"), "theirs");
    await handle.sync();
    await client.replicas.persist("/d");
    const copy = await copyOf("open");
    await handle.write(undefined, Buffer.from("+two"));
    await handle.close();
    await showsTheirs("open");
    assert.equal(await read(copy), "base+one+two");
    assert.deepEqual(await problems(), ["conflicts"]);
    await client.rename(`/d/${copy}`, "/d/open");
    await settled();
    assert.equal(await readFile(inUfs("open"), "utf8"), "base+one+two");
    assert.deepEqual(await problems(), []);
  });

  it("keeps appended bytes whose base object is gone, and is reported until dismissed", async () => {
    const handle = await client.open("/d/uncached", "a");
    await handle.write(undefined, Buffer.from("+ours"));
    await writeFile(inUfs("uncached"), "theirs");
    await handle.close();
    const copy = await copyOf("uncached");
    await settled();
    assert.deepEqual([await read(copy), await readFile(inUfs(copy), "utf8")], ["+ours", "+ours"]);
    await showsTheirs("uncached");
    const { stdout } = await weir(cluster.configPath, "writeback", "conflicts", "--dismiss");
    assert.match(stdout, new RegExp(`/d/${copy} .* lacks the unchanged bytes`));
    assert.deepEqual(await problems(), []);
  });

  it("has a complete copy of a small file, whose base is cached at its first change", async () => {
    await client.writeFile("/d/small", Buffer.from("base"), { writeType: "MUST_CACHE" });
    const append = (more: string) =>
      client.writeFile("/d/small", Buffer.from(more), { append: true });
    // The object of a file that was written in two parts is not cached after its upload.
    await append("+one");
    await client.replicas.persist("/d/small", { wait: true });
    await append("+two");
    await eventually("the base to be cached", async () => {
      const { segments } = await client.replicas.locations("/d/small");
      return segments.every(({ locations }) => locations.length > 0);
    });
    await writeFile(inUfs("small"), "theirs");
    await client.replicas.persist("/d/small", { wait: true });
    assert.equal(await readFile(inUfs(await copyOf("small")), "utf8"), "base+one+two");
  });

  it("survives the recursive removal of its directory", async () => {
    await client.sync("/d/tree", { recursive: true });
    const paths = ["tree/below/known", "tree/unseen"];
    for (const path of paths) await writeFile(inUfs(path), "theirs");
    await client.remove("/d/tree", { recursive: true });
    await settled();
    for (const path of paths) await showsTheirs(path);
    for (const master of client.masters.each) assert.deepEqual(await damageIn(master), []);
  });
});

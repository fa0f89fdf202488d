import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";

describe("jobs with directory and glob inputs", () => {
  let cluster: LocalCluster;
  let client: WeirClient;

  const concatenate = "find $WEIR_IN_0 -type f | LC_ALL=C sort | xargs -r cat";
  const record = (input: string, output: string): Promise<LineageId> => {
    const job = shellJob(concatenate, { checkpoint: "lazy" });
    return client.lineages.record({ inputs: [input], outputs: [output], job });
  };
  const read = (path: string) => text(client.readFile(path));
  const write = async (path: string, content: string) => {
    await client.mkdir(dirname(path), { parents: true });
    await client.writeFile(path, Buffer.from(content), { writeType: "MUST_CACHE" });
  };

  before(async () => {
    const overrides = { master: { workerTimeoutMs: 3000 } };
    const directory = await mkdtemp(join(tmpdir(), "weir-inputs-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });

  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("load a tree that exists only in the UFS", async () => {
    const directory = join(cluster.directory, "outside");
    await mkdir(join(directory, "deep/er"), { recursive: true });
    for (const name of ["a.csv", "b.txt", "deep/er/c.csv"]) {
      await writeFile(join(directory, name), `${name};`);
    }
    await client.mounts.add("/outside", `file://${directory}`);
    await record("/outside", "/loaded");
    assert.equal(await read("/loaded"), "a.csv;b.txt;deep/er/c.csv;");
  });

  it("see the empty subdirectories that existed at their first run", async () => {
    await client.mkdir("/hollow/a/b", { parents: true });
    const job = shellJob('cd "$WEIR_IN_0"; find .', { checkpoint: "lazy" });
    const id = await client.lineages.record({ inputs: ["/hollow"], outputs: ["/found"], job });
    await client.lineages.run(id);
    await client.remove("/hollow/a", { recursive: true });
    await cluster.replaceWorkers();
    assert.equal(await read("/found"), ".\n./a\n./a/b\n");
  });

  it("recover from the recorded files after others were added, renamed or removed", async () => {
    for (const name of ["a", "b", "sub/c"]) await write(`/raw/${name}`, name);
    await write("/single", "single");
    await client.lineages.run(await record("/raw", "/all"));
    await client.lineages.run(await record("/single", "/copy"));
    await write("/raw/new", "new");
    await client.rename("/raw/a", "/raw/z");
    await client.remove("/raw/b");
    await client.remove("/raw/sub", { recursive: true });
    await cluster.replaceWorkers();
    assert.deepEqual([await read("/all"), await read("/copy")], ["absub/c", "single"]);
  });

  it("can be recorded before their producer has run, and be deleted with it", async () => {
    const script = 'cd "$WEIR_OUT_0"; mkdir d; for i in $(seq 250); do printf x > d/$i; done';
    const job = shellJob(script, { captureStdout: false });
    const producer = await client.lineages.record({ inputs: [], outputs: ["/parts/"], job });
    await record("/parts/d/7", "/one");
    await record("/parts/d/1?", "/ten");
    const whole = await record("/parts", "/many");
    assert.equal(await read("/one"), "x");
    assert.deepEqual((await client.lineages.graph("/many")).at(-1)?.parents, [producer]);
    assert.equal(await read("/ten"), "x".repeat(10));
    assert.equal(await read("/many"), "x".repeat(250));
    await client.remove("/parts/d/100");
    assert.deepEqual(await client.lineages.delete(producer, { cascade: true }), [whole, producer]);
  });

  it("fail while a glob matches nothing, and run once it does", async () => {
    await client.mkdir("/later");
    const id = await record("/later/*.csv", "/eventually");
    await assert.rejects(client.lineages.run(id), /"\/later\/\*\.csv": no file or directory/);
    await write("/later/a.csv", "a");
    assert.equal(await read("/eventually"), "a");
  });
});

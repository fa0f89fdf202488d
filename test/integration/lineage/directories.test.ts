/** Directory outputs, job versions and differing reruns, on a cluster of real processes. */
import assert from "node:assert/strict";
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { createOutputHash } from "../../../src/lib/codec/output-hash.ts";
import type { LineageDefinition } from "../../../src/client/lineage/lineages.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

describe("Jobs with directory outputs", function () {
  this.timeout(90_000);
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-directories-"));
    const overrides = { master: { workerTimeoutMs: 4000 } };
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1, overrides });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  const local = (path: string) => join(cluster.directory, path);
  const read = (path: string) => text(client.readFile(path));
  const inUfs = async (path: string) =>
    (await readdir(local(`root${path}`), { recursive: true })).sort();
  const namesIn = async (path: string) =>
    (await all(client.walk(path))).slice(1).map((each) => each.path.slice(path.length + 1));

  /** Records a script that runs in its output directory, or prints its output file. */
  function record(output: string, script: string, more: Partial<LineageDefinition> = {}) {
    const isDirectory = output.endsWith("/");
    const command = isDirectory ? `mkdir -p "$WEIR_OUT_0"; cd "$WEIR_OUT_0"; ${script}` : script;
    const job = shellJob(command, { captureStdout: !isDirectory, checkpoint: "lazy", attempts: 1 });
    return client.lineages.record({ inputs: [], outputs: [output], job, ...more });
  }
  const run = async (...args: Parameters<typeof record>) =>
    (await client.lineages.run(await record(...args))).id;
  const concatenate = 'cat "$WEIR_IN_0"/*';

  it("are recovered before the leader has noticed that a worker lost its data", async () => {
    await run("/wiped/", "echo 1 > a");
    // An output of a lazy job is not checkpointed as long as one job reads it.
    await record("/unused", "true", { inputs: ["/wiped/a"] });
    assert.equal(await client.lineages.recover("/wiped"), 0);
    const worker = cluster.workers[0]!;
    await worker.kill();
    await rm(local(`${worker.name}/mem`), { recursive: true });
    worker.start();
    await worker.ready();
    assert.equal(await client.lineages.recover("/wiped"), 1);
    await cluster.replaceWorkers();
    assert.equal(await client.lineages.recover("/wiped/a"), 1);
    await client.lineages.checkpoint("/wiped");
  });

  describe("after all workers were lost", () => {
    let random: LineageId, stamped: LineageId, dependent: LineageId;
    let oldStamp: string;

    before(async () => {
      await writeFile(local("library"), "found\n");
      await run("/parts/", "echo 1 > a; echo 2 > b; echo 3 > c; echo 4 > d");
      await client.lineages.checkpoint("/parts/a");
      await client.remove("/parts/c");
      await client.writeFile("/parts/d", Buffer.from("mine\n"), { writeType: "CACHE_THROUGH" });
      await run("/fragile/", `cp ${local("library")} a`);
      await run("/behind", concatenate, { inputs: ["/fragile"] });
      const replaces = await run("/updated/", "echo old > a");
      await run("/stale", concatenate, { inputs: ["/updated"] });
      await run("/updated/", "echo new > b", { replaces });
      await run("/temporary/", "echo kept > a");
      await run("/final", concatenate, { inputs: ["/temporary"] });
      await client.remove("/temporary", { recursive: true });
      random = await run("/random/", "echo same > fixed; echo data > part-$(date +%s%N)");
      await client.lineages.checkpoint("/random/fixed");
      dependent = await run("/summary", concatenate, { inputs: ["/random"] });
      stamped = await run("/stamp", 'date +%s%N; echo steady > "$WEIR_OUT_1"', {
        outputs: ["/stamp", "/steady"],
      });
      oldStamp = await read("/stamp");
      // An output of a lazy job is not checkpointed as long as one job reads it.
      await record("/never", "true", {
        inputs: ["/parts/b", "/behind", "/stale", "/final", "/stamp"],
      });
      await rm(local("library"));
      await cluster.replaceWorkers();
      await eventually(
        "the loss is noticed",
        async () => (await client.lineages.plan("/stamp"))[0],
      );
    });

    it("recover the lost files, and leave deleted and overwritten ones alone", async () => {
      assert.equal(await client.lineages.recover("/parts"), 1);
      assert.equal(await client.lineages.recover("/parts"), 0);
      const names = await namesIn("/parts");
      const contents = await Promise.all(names.map((name) => read(`/parts/${name}`)));
      assert.deepEqual(contents, ["1\n", "2\n", "mine\n"]);
    });

    it("recover through a replaced version and through a deleted directory", async () => {
      assert.equal(await read("/stale"), "old\n");
      assert.deepEqual(await namesIn("/updated"), ["b"]);
      assert.equal(await read("/updated/b"), "new\n");
      assert.equal(await read("/final"), "kept\n");
      assert.equal(await client.exists("/temporary"), false);
    });

    it("are retried by recover once the cause of a failure is fixed", async () => {
      await assert.rejects(read("/behind"), { code: "JobFailed", message: /library/ });
      await writeFile(local("library"), "found\n");
      assert.equal(await client.lineages.recover("/behind"), 2);
      assert.equal(await read("/behind"), "found\n");
    });

    it("keep a differing directory for review until it is accepted", async () => {
      const before = await namesIn("/random");
      const message = new RegExp(`kept for review.*weir lineage accept ${random}`);
      await assert.rejects(read(`/random/${before[1]}`), { code: "JobFailed", message });
      // A checkpoint of the lost file can never finish, and must not block the new result.
      await client.replicas.persist(`/random/${before[1]}`, { wait: false });
      assert.deepEqual(await namesIn("/random"), before);
      assert.equal(await read("/random/fixed"), "same\n");
      const [, diverged] = await all(client.lineages.manifest(random, { diverged: true }));
      await client.lineages.accept(random);
      assert.equal(await read(diverged!.path), "data\n");
      assert.equal(await client.exists(`/random/${before[1]}`), false);
      await assert.rejects(client.lineages.accept(random), { code: "InvalidArgument" });
      const graph = await client.lineages.graph("/random");
      assert.deepEqual(
        graph.map(({ id }) => id),
        [random, dependent],
      );
      await client.jobs.repro({ path: "/summary" });
      assert.equal(await read("/summary"), "same\ndata\n");
      await client.lineages.checkpoint("/random");
      assert.deepEqual(await inUfs("/random"), await namesIn("/random"));
    });

    it("do the same for a single file, and restore the outputs that are equal", async () => {
      assert.equal(await read("/steady"), "steady\n");
      await assert.rejects(read("/stamp"), /weir lineage accept/);
      await client.replicas.persist("/stamp", { wait: false });
      await client.lineages.accept(stamped);
      await client.lineages.checkpoint("/stamp");
      assert.match(await read("/stamp"), /^\d+\n$/);
      assert.notEqual(await read("/stamp"), oldStamp);
    });
  });

  it("record a manifest of more than a thousand files", async () => {
    const id = await record("/many/", "seq 1100 | split -l1 -a4 -d");
    await record("/count", `${concatenate} | wc -l`, { inputs: ["/many"] });
    assert.equal(await client.lineages.recover("/count"), 2);
    assert.equal(await read("/count"), "1100\n");
    const files = await all(client.lineages.manifest(id));
    const { path, size, hash } = files.at(-1)!;
    const expected = createOutputHash().update("1100\n").digest("hex");
    assert.deepEqual([files.length, path, size, hash], [1100, "/many/x1099", 5, expected]);
  });

  it("keep the old files until an update succeeds, and then replace them in the UFS", async () => {
    const first = await run("/table/", "mkdir y=1; echo 1 > y=1/a; : > _SUCCESS");
    const reader = await run("/listing", 'ls "$WEIR_IN_0"', { inputs: ["/table"] });
    assert.equal(await client.lineages.checkpoint("/table"), 2);
    await assert.rejects(run("/table/", "echo half > b; false", { replaces: first }), /status 1/);
    assert.deepEqual(await namesIn("/table"), ["_SUCCESS", "y=1", "y=1/a"]);
    const second = await run("/table/", "echo 2 > b", { replaces: first });
    assert.deepEqual(await namesIn("/table"), ["b"]);
    const graph = await client.lineages.graph("/listing");
    assert.deepEqual(
      graph.map(({ id, parents }) => [id, ...parents]),
      [[second], [reader, second]],
    );
    assert.ok((await all(client.lineages.all())).every(({ id }) => id !== first));
    await client.lineages.checkpoint("/table");
    assert.deepEqual(await inUfs("/table"), ["b"]);
  });

  it("never remove a file that the job did not produce", async () => {
    const replaces = await run("/shared/", "mkdir sub; echo 1 > sub/a");
    const update = await record("/shared/", "echo 2 > b", { replaces });
    await client.writeFile("/shared/sub/notes", Buffer.from("mine"));
    await assert.rejects(client.lineages.run(update), {
      message: /^Cannot publish "\/shared": "\/shared\/sub\/notes"/,
    });
    assert.equal(await read("/shared/sub/a"), "1\n");
    await client.rename("/shared/sub/notes", "/notes");
    await client.lineages.run(update);
    assert.deepEqual([await namesIn("/shared"), await read("/notes")], [["b"], "mine"]);
  });

  it("name a file in a directory that cannot become an output", async () => {
    await client.mkdir("/occupied");
    await client.writeFile("/occupied/notes", Buffer.alloc(0));
    await assert.rejects(run("/occupied/", "true"), /"\/occupied\/notes" was not produced/);
  });

  it("never remove a file that was added directly to the UFS", async () => {
    const replaces = await run("/exported/", "echo 1 > a");
    await client.lineages.checkpoint("/exported");
    await writeFile(local("root/exported/notes"), "mine");
    await assert.rejects(run("/exported/", "echo 2 > b", { replaces }), /\/exported\/notes/);
    assert.deepEqual(await inUfs("/exported"), ["a", "notes"]);
  });

  it("can be invalidated and deleted", async () => {
    await client.writeFile("/source", Buffer.from("1\n"));
    const first = await record("/copies/", 'cp "$WEIR_IN_0" a', { inputs: ["/source"] });
    const reader = await record("/joined", concatenate, { inputs: ["/copies"] });
    assert.equal(await client.lineages.recover("/copies"), 1);
    assert.equal((await client.lineages.graph("/source")).at(-1)?.id, reader);
    assert.equal(await read("/joined"), "1\n");
    await assert.rejects(client.lineages.delete(first), { code: "NotEmpty" });
    await client.writeFile("/source", Buffer.from("2\n"));
    const [second] = await client.lineages.invalidate(first);
    assert.equal(await read("/joined"), "2\n");
    assert.deepEqual(await client.lineages.delete(second!, { cascade: true }), [second]);
    assert.equal(await readFile(local("root/copies/a"), "utf8"), "2\n");
  });

  it("run only once across a leader failover", async () => {
    const wait = `echo run >> ${local("runs")}; until [ -e ${local("go")} ]; do sleep 0.05; done`;
    const id = await record("/slow/", `seq 300 | split -l1; ${wait}`);
    const running = client.lineages.run(id);
    await eventually("the job runs", () => readFile(local("runs"), "utf8"));
    assert.deepEqual(await namesIn("/slow"), []);
    await cluster.masters[client.masters.each.indexOf(client.masters.leader)]!.kill();
    await writeFile(local("go"), "");
    await running;
    assert.equal((await namesIn("/slow")).length, 300);
    assert.equal(await readFile(local("runs"), "utf8"), "run\n");
  });
});

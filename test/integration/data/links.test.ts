/** Tests loads, pins and sizes of trees with symbolic links, such as a cache of the Hugging Face Hub. */
import assert from "node:assert/strict";
import { chmod, mkdir, mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { DataJob } from "../../../src/api/schemas/data-jobs.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

/** A number is a file's size, and a string a link's target. The sizes tell which files a sum has. */
const tree = {
  "blobs/weights": 3_000_000,
  "blobs/config": 1000,
  "blobs/new": 200,
  "shared/tokens": 40,
  "shared/again": "../blobs/config",
  "shared/back": "../snapshots/a",
  "shared/self": ".",
  "snapshots/a/README": 5,
  "snapshots/a/model.safetensors": "../../blobs/weights",
  "snapshots/a/copy.safetensors": "model.safetensors",
  "snapshots/a/config.json": "../../blobs/config",
  "snapshots/a/inside": "README",
  "snapshots/a/tokenizer": "../../shared",
  "snapshots/a/loop": "loop",
  "snapshots/a/parent": "..",
  "snapshots/a/python": "/usr/bin/python3",
  "snapshots/b/model.safetensors": "../../blobs/weights",
  "snapshots/b/config.json": "../../blobs/new",
};
const linkedBytes = 3_001_040;

describe("Symbolic links in loads, pins and sizes", function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-links-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2 });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const json = <T = DataJob>(...args: string[]) => weirJson<T>(cluster.configPath, ...args);
  const totalsOf = ({ done, failed, processedBytes, movedBytes }: DataJob) => [
    done,
    failed,
    processedBytes,
    movedBytes,
  ];
  const skippedOf = ({ skippedLinks }: Pick<DataJob, "skippedLinks">) =>
    skippedLinks?.samples.map(({ path }) => path.split("/").at(-1)!).sort();
  const pinned = async () =>
    (await Array.fromAsync(client.policies.all())).map(({ path }) => path).sort();

  /** Mounts a new local directory, of which Weir has listed nothing. */
  async function mount(name: string, entries: Record<string, number | string>, ...flags: string[]) {
    const root = join(directory, "stores", name);
    for (const [path, value] of Object.entries(entries)) {
      await mkdir(dirname(join(root, path)), { recursive: true });
      if (typeof value === "string") await symlink(value, join(root, path));
      else await writeFile(join(root, path), Buffer.alloc(value, path));
    }
    await json("fs", "mount", `/${name}`, `file://${root}`, ...flags);
    return root;
  }

  for (const [name, flags] of Object.entries({ plain: [], indexed: ["--immutable"] })) {
    describe(`in a ${name} mount`, () => {
      const snapshot = `/${name}/snapshots/a`;
      before(() => mount(name, tree, ...flags));

      it("a load caches each target once and reports the other links, and free undoes it", async () => {
        const loaded = await json("fs", "load", snapshot);
        assert.deepEqual(totalsOf(loaded), [4, 0, linkedBytes + 5, linkedBytes + 5]);
        assert.deepEqual(skippedOf(loaded), ["loop", "parent", "python"]);
        const { status, stdout } = await weir(cluster.configPath, "fs", "load", snapshot);
        assert.equal(status, 0);
        assert.match(stdout, /0 B loaded, 3 links not followed/);
        assert.match(stdout, /python -> \/usr\/bin\/python3: it leaves the namespace/);
        const freed = await json("fs", "free", snapshot);
        assert.ok(freed.done === 4 && freed.movedBytes >= linkedBytes, JSON.stringify(freed));
      });

      it("targets within the tree count once, and a pattern applies to the names of links", async () => {
        const all = await json("fs", "load", `/${name}`);
        assert.deepEqual([all.done, all.processedBytes], [5, linkedBytes + 205]);
        const matching = await json("fs", "load", `/${name}/snap*/*/*.safetensors`);
        assert.deepEqual([matching.done, matching.processedBytes], [1, 3_000_000]);
        const below = await json("fs", "load", `${snapshot}/**/tok*s`);
        assert.deepEqual([below.done, below.processedBytes], [1, 40]);
      });

      it("a load fails if its pattern matches only directories, and says what to append", async () => {
        const pattern = `/${name}/snap*/b`;
        const { status, stderr } = await weir(cluster.configPath, "fs", "load", pattern);
        assert.notEqual(status, 0);
        assert.match(stderr, /matches no file.*append "\/\*\*"/s);
        assert.equal((await json("fs", "load", `${pattern}/**`)).done, 2);
      });

      it("du shows the targets apart from the tree's own size", async () => {
        type Line = Pick<DataJob, "skippedLinks"> & { bytes: number; linked: object };
        const [line] = await json<Line[]>("fs", "du", snapshot);
        assert.deepEqual(line!.linked, { bytes: linkedBytes, files: 3, complete: true });
        assert.deepEqual(skippedOf(line!), ["loop", "parent", "python"]);
        assert.ok(line!.bytes < 1000);
        const { stdout } = await weir(cluster.configPath, "fs", "du", "-d", "1", dirname(snapshot));
        assert.match(stdout, /LINKED +PATH\n.* 3\.00 MB +\/\w+\/snapshots\n/);
      });
    });
  }

  it("a load succeeds if its pattern matches only a file with nothing to fetch", async () => {
    await client.mkdir("/fresh", { mode: 0o755 });
    await client.writeFile("/fresh/empty", Buffer.alloc(0));
    await client.writeFile("/fresh/dirty", Buffer.from("x"), { writeType: "MUST_CACHE" });
    for (const pattern of ["/fresh/e*", "/fresh/d*"])
      assert.equal((await json("fs", "load", pattern)).done, 1);
  });

  it("a load follows links into, out of and between data sets", async () => {
    await mount(
      "left",
      { "d/one": 1, "d/two": 20, other: 7000, "d/out": "../../right/three" },
      "--immutable",
    );
    await mount("right", { three: 300, back: "/left/d", plain: "/from/kept/four" }, "--immutable");
    const links = {
      "t/a": "../../left/d/one",
      "t/b": "/left/d",
      "t/c": "/right",
      "t/d": "/left/no",
    };
    await mount("from", { ...links, "kept/four": 4000 });
    const loaded = await json("fs", "load", "/from/t");
    assert.deepEqual([totalsOf(loaded), skippedOf(loaded)], [[4, 0, 4321, 4321], ["d"]]);
    const back = await json("fs", "load", "/right");
    assert.deepEqual([totalsOf(back), skippedOf(back)], [[4, 0, 4321, 0], undefined]);
  });

  it("a load ends on a link whose path grows with each round", async () => {
    await mount("growing", { a: "/growing/a/x", one: 1 }, "--immutable");
    const loaded = await json("fs", "load", "/growing");
    assert.deepEqual([totalsOf(loaded), loaded.skippedLinks?.count], [[1, 0, 1, 1], 1]);
  });

  it("a load follows a link to a stable path into that generation", async () => {
    const root = await mount("model", { weights: 300 }, "--immutable");
    await writeFile(join(root, "added"), Buffer.alloc(20));
    await json("fs", "sync", "/model");
    const stable = "/model/.weir-generations";
    await mount("uses", {
      "new/m": `${stable}/current`,
      "old/m": `${stable}/1`,
      "no/m": `${stable}/9`,
    });
    assert.equal((await json("fs", "load", "/uses/old")).processedBytes, 300);
    assert.equal((await json("fs", "load", "/uses/new")).processedBytes, 320);
    assert.deepEqual(skippedOf(await json("fs", "load", "/uses/no")), ["m"]);
  });

  it("a link tells a user who may only enter a data set nothing about its generations", async () => {
    await mount("entered", { weights: 300 }, "--shared");
    await json("fs", "chmod", "711", "/entered");
    await json("fs", "persist", "--wait", "/entered");
    await json("fs", "update-mount", "/entered", "--immutable", "--shared");
    await client.dataSets.wait("/entered");
    assert.equal((await client.stat("/entered")).mode & 0o777, 0o711);
    await json("data-set", "name", "/entered", "secret");
    const stable = "/entered/.weir-generations";
    await mount("guesses", { right: `${stable}/secret`, wrong: `${stable}/other` }, "--shared");
    const { token } = (await configOfUser(cluster, { uid: 1234 })).security;
    const args = ["fs", "load", "/guesses", "--json", "--config", cluster.configPath];
    const { stdout, stderr } = await weirIn({ environment: { WEIR_TOKEN: token! } }, args);
    assert.notEqual(stdout, "", stderr);
    const { processedBytes, skippedLinks } = JSON.parse(stdout) as DataJob;
    const [one, other] = skippedLinks!.samples.map(({ reason }) => reason);
    assert.deepEqual([processedBytes, skippedLinks!.count, other], [0, 2, one]);
  });

  it("links give a user no rights", async () => {
    const links = {
      "t/a": "../closed/f",
      "t/b": "../secret",
      "t/c": "../open",
      "t/d": "../closed",
    };
    const root = await mount("rights", { ...links, "closed/f": 1, secret: 20, open: 300 });
    await Promise.all([chmod(join(root, "closed"), 0o700), chmod(join(root, "secret"), 0o600)]);
    await json("fs", "update-mount", "/rights", "--shared");
    const environment = {
      WEIR_TOKEN: (await configOfUser(cluster, { uid: 1234 })).security.token!,
    };
    const asUser = async (command: string) => {
      const args = ["fs", command, "/rights/t", "--json", "--config", cluster.configPath];
      const { status, stdout, stderr } = await weirIn({ environment }, args);
      assert.equal(status, 0, stderr);
      const job = JSON.parse(stdout) as DataJob;
      return [job.movedBytes, skippedOf(job)];
    };
    assert.deepEqual(await asUser("load"), [300, ["a", "b", "d"]]);
    assert.deepEqual(await asUser("free"), [0, ["a", "b", "c", "d"]]);
  });

  it("a target stays pinned until no pin leads to it", async () => {
    await mount("p", tree);
    const [a, b, weights] = ["/p/snapshots/a", "/p/snapshots/b", "/p/blobs/weights"];
    const { stderr } = await weir(cluster.configPath, "policy", "set", a, "--pin");
    assert.match(stderr, /not followed: \/p\/snapshots\/a\/python -> /);
    assert.deepEqual(await pinned(), ["/p/blobs/config", weights, "/p/shared", a]);
    await eventually("the weights to be cached", async () => {
      const { segments } = await client.replicas.locations(weights);
      return segments.every(({ locations }) => locations.length > 0);
    });
    assert.deepEqual((await json<{ own: object }>("policy", "get", weights)).own, { pin: {} });

    for (const path of [b, "/p/blobs/config"]) await json("policy", "set", path, "--pin");
    await json("policy", "clear", a);
    assert.deepEqual(await pinned(), ["/p/blobs/config", "/p/blobs/new", weights, b]);
    await json("fs", "rm", `${b}/config.json`);
    await json("policy", "set", b, "--pin");
    assert.deepEqual(await pinned(), ["/p/blobs/config", weights, b]);
    await json("fs", "rm", "-r", b);
    await eventually(
      "the pins of a deleted tree to go",
      async () => (await pinned()).length === 1,
      30_000,
    );
    assert.deepEqual(await pinned(), ["/p/blobs/config"]);
  });
});

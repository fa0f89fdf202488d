/** Mounts repositories of a stand-in for the Hugging Face Hub. ecosystem/models/ uses the real one. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { DataSet } from "../../../src/api/schemas/data-sets.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { ModelHub } from "../../support/servers/model-hub.ts";
import { configOfUser } from "../../support/users.ts";
import { weirIn } from "../support/weir-command.ts";

describe("a mount of the Hugging Face Hub", function () {
  this.timeout(120_000);
  /** Three stripes, so that no single download has all of it. */
  const weights = randomBytes(17 * 2 ** 20);
  const files = { "config.json": "{}", "model.safetensors": weights, "empty/.keep": "" };
  let directory: string;
  let hub: ModelHub;
  let cluster: LocalCluster;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-hub-"));
    hub = await ModelHub.start();
    const environmentOf = () => ({ HF_TOKEN: ModelHub.token, HF_ENDPOINT: hub.url });
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2, environmentOf });
  });
  after(async () => {
    await cluster?.close();
    hub.close();
    await rm(directory, { recursive: true });
  });

  const run = (line: string, variables = {}) => {
    const environment = { WEIR_PROGRESS: "0", HF_ENDPOINT: hub.url, ...variables };
    return weirIn({ environment }, [...line.split(" "), "--config", cluster.configPath]);
  };
  async function weir(line: string, variables = {}): Promise<string> {
    const { status, stdout, stderr } = await run(line, variables);
    assert.equal(status, 0, stdout + stderr);
    return stdout;
  }
  async function fails(line: string, message: RegExp, variables = {}): Promise<void> {
    const { status, stdout, stderr } = await run(line, variables);
    assert.notEqual(status, 0, stdout);
    assert.match(stdout + stderr, message);
  }
  async function assertWeights(path: string, variables = {}): Promise<void> {
    const copy = join(directory, "copy");
    await weir(`fs get ${path}/model.safetensors ${copy}`, variables);
    assert.ok((await readFile(copy)).equals(weights));
    await rm(copy);
  }
  const commitsOf = async (path: string) =>
    (JSON.parse(await weir(`data-set ls ${path} --json`)) as DataSet).generations.map(
      ({ commit }) => commit,
    );

  it("follows a branch only by a sync, and keeps unchanged files cached", async () => {
    const first = hub.commit("acme/tiny", files);
    hub.pageSize = 2;
    assert.match(await weir("fs mount /tiny hf://acme/tiny@main"), RegExp(`3 files.*${first}`));
    const second = hub.commit("acme/tiny", { ...files, "config.json": "[]" });
    await weir("fs load /tiny");
    await weir("data-set name /tiny first");
    assert.equal(await weir("fs cat /tiny/config.json"), "{}");
    // Each worker may ask for the location of the weights. The small file has a redirect on the Hub.
    const { resolvers, cdn } = hub.takeCounts();
    assert.ok(resolvers <= 4 && cdn === 3, `${resolvers} and ${cdn} requests`);

    assert.match(await weir("fs sync /tiny"), /0 added, 1 changed, 0 removed/);
    await weir("fs sync /tiny");
    assert.deepEqual(await commitsOf("/tiny"), [first, second]);
    assert.equal(await weir("fs cat /tiny/config.json"), "[]");
    await assertWeights("/tiny");
    assert.equal(hub.takeCounts().cdn, 0);

    await weir("data-set mount /tiny first /tiny-first");
    await weir("fs free /tiny-first");
    assert.equal(await weir("fs cat /tiny-first/config.json"), "{}");
    await weir("data-set rollback /tiny");
    assert.equal(await weir("fs cat /tiny/config.json"), "{}");
  });

  it("can read again after a sync if the history was squashed", async () => {
    const old = hub.commit("acme/squashed", files);
    await weir("fs mount /squashed hf://acme/squashed");
    hub.commit("acme/squashed", files);
    hub.repository("acme/squashed").commits.delete(old);
    await fails("fs cat /squashed/config.json", /weir fs sync/);
    await weir("fs sync /squashed");
    assert.equal(await weir("fs cat /squashed/config.json"), "{}");
  });

  it("has only the files that its patterns choose, also after they change", async () => {
    hub.commit("acme/formats", { ...files, "model.bin": weights });
    await fails("fs mount /formats hf://acme/formats -o include=*.gguf", /none that the options/);
    assert.deepEqual(
      (await weir("fs mount /formats hf://acme/formats -o include=*.json,*.safetensor")).match(
        /^Warning.*/gm,
      ),
      ['Warning: the pattern "*.safetensor" of the option include selects no file'],
    );
    await fails("fs update-mount /formats -o include=*.gguf", /none that the options/);
    assert.doesNotMatch(await weir("fs mounts"), /gguf/);
    assert.doesNotMatch(
      await weir("fs update-mount /formats -o include=/config.json,*.safetensors"),
      /Warning/,
    );
    const names = "/formats/config.json\n/formats/model.safetensors\n";
    assert.equal(await weir("data-set files /formats"), names);
    await weir("fs mount /twice hf://acme/formats -o include=*.json -o include=*.safetensors");
    assert.equal(await weir("data-set files /twice"), names.replaceAll("formats", "twice"));
    await weir("fs update-mount /formats -o exclude=model.*");
    assert.equal(await weir("data-set files /formats"), "/formats/config.json\n");
    await fails("fs update-mount /formats --mutable", /always read-only and immutable/);
    await fails("fs sync /formats --from-list /list.txt", /include and exclude/);
  });

  it("refuses a wrong address with its cause, and leaves no mount", async () => {
    hub.commit("acme/wrong", { "config.json": "{}" });
    await fails(
      "fs mount /wrong hf://acme/wrong/tree/main",
      /no directory "tree\/main".*@REVISION/s,
    );
    await fails("fs mount /wrong hf://acme/wrong/config.json", /no directory.*option include/s);
    await fails(
      `fs mount /wrong ${hub.url}/acme/wrong/tree/main`,
      /mount hf:\/\/acme\/wrong@main$/m,
    );
    assert.doesNotMatch(await weir("fs mounts"), /wrong/);
  });

  it("rolls back to a commit, and lists the generations by their numbers", async () => {
    const first = hub.commit("acme/back", { a: "1" });
    await weir("fs mount /back hf://acme/back");
    await weir("data-set name /back one");
    const second = hub.commit("acme/back", { a: "2", b: "" });
    await weir("fs sync /back");
    await weir("data-set name /back two");
    assert.match(await weir(`data-set rollback /back ${first.slice(0, 7)}`), /^Generation 1 /);
    assert.match(await weir("data-set ls /back"), /^1 +one .*current.*\n2 +two /m);
    assert.match(await weir(`data-set rollback /back ${second}`), /^Generation 2 /);
    await weir("fs update-mount /back -o exclude=b");
    await fails(`data-set rollback /back ${second}`, /has the generations 2, 3/);
    await fails("data-set rollback /back abcdef0", /no generation "abcdef0"/);
  });

  it("names the target of a link that a load cannot follow", async () => {
    await weir("fs ln -s /mnt/weir/tiny /of-host");
    for (const path of ["/of-host", "/of-host/config.json"])
      await fails(
        `fs load ${path}`,
        /link "\/of-host" leads to "\/mnt\/weir\/tiny".*not on a host/s,
      );
    await fails("fs free /of-host", /leads to "\/mnt\/weir\/tiny"/);
    await weir("fs ln -s / /top");
    await fails("fs load /top/missing", /no such file or directory/);
  });

  it("fails the load of a file with another SHA-256, and caches none of it", async () => {
    hub.commit("acme/damaged", files);
    await weir("fs mount /damaged hf://acme/damaged");
    await weir("fs mkdir /uses");
    await weir("fs ln -s /damaged /uses/model");
    hub.corrupts = true;
    try {
      for (const path of ["/damaged", "/uses"])
        await fails(`fs load ${path}`, /model.safetensors.*SHA-256/);
    } finally {
      hub.corrupts = false;
    }
    hub.takeCounts();
    await weir("fs load /damaged");
    assert.equal(hub.takeCounts().cdn, 3);
    await assertWeights("/damaged");
  });

  it("uses the token of the user who mounts it, never that of a server, and hides it", async () => {
    hub.commit("acme/gated", files);
    hub.repository("acme/gated").access = "gated";
    const [mount, own] = ["fs mount /gated hf://acme/gated", { HF_TOKEN: `${ModelHub.token}\r` }];
    await fails(mount, /is gated.*HF_TOKEN/s);
    await fails(`${mount} -o endpoint=${hub.url}`, /is gated/, { ...own, HF_ENDPOINT: "" });
    await fails(mount, /is gated/, { ...own, HF_HUB_DISABLE_IMPLICIT_TOKEN: "1" });
    assert.match(await weir(mount, own), /keeps the token from HF_TOKEN/);
    const logs = [...cluster.masters, ...cluster.workers].map((each) => each.log());
    for (const text of await Promise.all([weir("fs mounts --json"), ...logs]))
      assert.ok(!text.includes(ModelHub.token));

    const user = { WEIR_TOKEN: (await configOfUser(cluster, { uid: 1234 })).security.token };
    await fails("fs cat /gated/config.json", /may not|denied|private/i, user);
    await weir("fs update-mount /gated --shared");
    await assertWeights("/gated", user);
  });

  it("waits for the end of a rate limit in a load", async () => {
    hub.commit("datasets/acme/words", { a: "1", b: "2", c: "3" });
    await weir("fs mount /words hf://datasets/acme/words");
    let refusals = 0;
    hub.before = ({ to }, response) =>
      to === "resolvers" &&
      refusals++ === 0 &&
      Boolean(response.writeHead(429, { ratelimit: '"resolvers";r=0;t=2' }).end());
    await weir("fs load /words");
    hub.takeCounts();
    assert.equal(await weir("fs cat /words/a /words/b /words/c"), "123");
    assert.equal(hub.takeCounts().resolvers, 0);
  });
});

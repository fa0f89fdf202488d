/** Rolls a model of a stand-in for the Hugging Face Hub out and back. Run it with `npm run test:full scale-out`. */
import assert from "node:assert/strict";
import { mkdtempDisposable } from "node:fs/promises";
import { networkInterfaces, tmpdir } from "node:os";
import { join } from "node:path";
import { bridgeAddress, Network } from "../../jepsen-like/cluster/network.ts";
import { weir } from "../integration/support/weir-command.ts";
import { modelOf, ModelReaders, tokenizer } from "../support/model-readers.ts";
import { startMountedHosts } from "../support/scale-out/mounted-hosts.ts";
import { ModelHub } from "../support/servers/model-hub.ts";

describe("a model of the Hub on two hosts [needs: netns] [needs: fuse]", function () {
  this.timeout(300_000);

  it("comes from one commit in each load, while it is rolled out and back", async () => {
    const names = ["worker-1", "worker-2"];
    assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "use scripts/in-namespaces.sh");
    await using stack = new AsyncDisposableStack();
    const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "weir-hosts-")));
    const network = stack.adopt(await Network.create(["master-1", ...names]), (it) => it.close());
    const hub = stack.adopt(await ModelHub.start(bridgeAddress), (it) => it.close());
    const { cluster, mounts, entries } = await startMountedHosts(network, names, { directory });
    stack.defer(() => cluster.close());
    for (const mount of mounts) stack.defer(() => mount.kill());
    const command = async (line: string) => {
      const { status, stdout, stderr } = await weir(cluster.configPath, ...line.split(" "));
      assert.equal(status, 0, stderr);
      return stdout;
    };

    const first = hub.commit("acme/model", { ...modelOf("old", 4), ...tokenizer });
    await command(`fs mount /model hf://acme/model@main -o endpoint=${hub.url}`);
    const path = join(cluster.config.fuse.mountPoint, "model");
    const readers = stack.use(
      new ModelReaders(entries.map((entry) => ({ path, prefix: ["nsenter", ...entry] }))),
    );
    await readers.untilServed("old");
    // Each shard has two pages, which may be fetched separately, but only by one host.
    const downloads = () => hub.takeCounts().cdn;
    assert.ok(downloads() <= 2 * 4);

    hub.commit("acme/model", { ...modelOf("new", 3), ...tokenizer });
    const report = await command("fs sync /model");
    for (const name of names) assert.match(report, RegExp(`^  ${name}: mount of /`, "m"));
    await readers.untilServed("new");
    assert.ok(!hub.requests.some(({ url }) => url.includes("tokenizer")));
    assert.ok(downloads() <= 2 * 3);

    assert.match(await command("data-set rollback /model"), /^Generation 1 .* is current/);
    await readers.untilServed("old");
    readers.assertServed(["old", "new", "old"]);
    assert.deepEqual(hub.takeCounts(), { api: 0, resolvers: 0, cdn: 0 });
    assert.match(await command("data-set ls /model"), RegExp(first.slice(0, 7)));
  });
});

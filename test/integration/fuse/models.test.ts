/** Uses a model as the guide says. The suite `user-mount` runs this without root, and so without passthrough. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { modelOf, ModelReaders, tokenizer } from "../../support/model-readers.ts";
import { ModelHub } from "../../support/servers/model-hub.ts";
import { weir } from "../support/weir-command.ts";

describe("a model of the Hub in a FUSE mount [needs: fuse]", function () {
  this.timeout(180_000);
  const cleanups = new AsyncDisposableStack();
  let home: string;
  let hub: ModelHub;
  let cluster: LocalCluster;
  const read = (...path: string[]) => fs.readFile(join(home, ...path), "utf8");

  async function command(line: string): Promise<void> {
    const { status, stderr } = await weir(cluster.configPath, ...line.split(" "));
    assert.equal(status, 0, stderr);
  }

  async function mount(name: string, ...options: string[]): Promise<void> {
    const point = join(home, name);
    const process = cluster.process(`fuse-${name}`, "fuse", ["--mount", point, ...options]);
    process.start();
    cleanups.defer(() => process.kill());
    await process.ready(60_000);
    cleanups.defer(() => unmount(point, { lazy: true }));
  }

  before(async () => {
    home = cleanups.use(await fs.mkdtempDisposable(join(tmpdir(), "weir-models-"))).path;
    hub = cleanups.adopt(await ModelHub.start(), (it) => it.close());
    cluster = await LocalCluster.start({ directory: home, masters: 1, workers: 1 });
    cleanups.defer(() => cluster.close());
    await mount("mnt");
  });
  after(() => cleanups.disposeAsync());

  it("is rolled out and back under a reader, while other programs keep their generation", async () => {
    hub.commit("acme/model", { ...modelOf("old", 3), ...tokenizer });
    await command(`fs mount /model hf://acme/model -o endpoint=${hub.url}`);
    await mount("kept", "-o", "subdir=/model,keep_generation");
    using readers = new ModelReaders([{ path: join(home, "mnt/model") }]);
    await readers.untilServed("old");

    hub.commit("acme/model", { ...modelOf("new", 2), ...tokenizer });
    await command("fs sync /model");
    await readers.untilServed("new");
    await eventually("the ordinary path", async () => (await read("mnt/model/config")) === "new");
    for (const top of ["kept", "mnt/model/.weir-generations/1"])
      assert.equal(await read(top, "weights/2"), modelOf("old", 3)["weights/2"]);

    await command("data-set rollback /model");
    await readers.untilServed("old");
    readers.assertServed(["old", "new", "old"]);
  });

  it("gives O_DIRECT readers its weights, cold and cached", async () => {
    const [pieces, pieceBytes] = [12, 2 * 2 ** 20];
    const weights = randomBytes(pieces * pieceBytes);
    hub.commit("acme/large", { "model.safetensors": weights });
    await command(`fs mount /large hf://acme/large -o endpoint=${hub.url}`);
    const load = async () => {
      const flags = fs.constants.O_RDONLY | fs.constants.O_DIRECT;
      await using file = await fs.open(join(home, "mnt/large/model.safetensors"), flags);
      // Unlike a Buffer, resizable memory is aligned, which a passthrough file on a disk demands.
      const buffer = new ArrayBuffer(weights.length, { maxByteLength: weights.length });
      const offsets = Array.from({ length: pieces }, (_, i) => i * pieceBytes);
      await Promise.all(offsets.map((at) => file.read(Buffer.from(buffer), at, pieceBytes, at)));
      assert.ok(weights.equals(Buffer.from(buffer)));
    };
    await load();
    hub.takeCounts();
    await load();
    assert.equal(hub.takeCounts().cdn, 0);
  });
});

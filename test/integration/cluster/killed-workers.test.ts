/** Kills workers while a program syncs small files, and checks what the workers keep afterwards. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";

const writers = ["a", "b", "c"];
const count = 40;
/** Each file has two pieces. It is uploaded as one object, which supersedes both. */
const program = `for (let i = 0; i < ${count}; i++) {
  const name = process.argv[1] + i, file = fs.openSync(name, "w");
  for (const piece of [name, "more"]) { fs.writeSync(file, piece); fs.fsyncSync(file); }
  fs.closeSync(file);
}`;

describe("workers that are killed during fsyncs [needs: fuse]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-killed-"));
    const overrides = { master: { retiredGraceMs: 1000 } };
    cluster = await LocalCluster.start({ directory, masters: 1, overrides });
    mount = cluster.process("mount", "fuse", []);
    mount.start();
    await mount.ready();
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });
  after(async () => {
    await client?.close();
    await mount?.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("lose no file, and hold no dirty data after write-back and the grace period", async () => {
    // Not in this process: starting a worker would close inherited descriptors, which waits for a worker.
    const options = {
      cwd: join(directory, "mnt"),
      timeout: 60_000,
      killSignal: "SIGKILL",
    } as const;
    const writing = Promise.all(
      writers.map((writer) =>
        promisify(execFile)(process.execPath, ["-e", program, writer], options),
      ),
    );
    const isBegun = async () => (await client.stat("/a10").catch(() => undefined)) !== undefined;
    await eventually("the first files", isBegun);
    await Promise.all(cluster.workers.map((worker) => worker.kill()));
    for (const worker of cluster.workers) worker.start();
    await writing;
    const isClean = async () =>
      (await client.writeback.count()) === 0 &&
      (await client.replicas.workers()).every(({ dirtyBytes }) => dirtyBytes === 0);
    await eventually("clean workers", isClean, 40_000);
    for (const name of writers.flatMap((writer) =>
      Array.from({ length: count }, (_, i) => `${writer}${i}`),
    ))
      assert.equal(await readFile(join(directory, "root", name), "utf8"), `${name}more`);
  });
});

import assert from "node:assert/strict";
import { mkdtemp, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { detachAll } from "../../../src/lib/os/unmount.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Problem } from "../../../src/rpc/protocol/problems.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";

const withoutBinding = `const binding = process.binding;
process.binding = (name) => {
  if (name === "pipe_wrap") throw new Error("No such module");
  return binding(name);
};`;

const degradedPaths = (problems: readonly Problem[]) =>
  problems
    .filter(({ kind }) => kind === "degradedMount")
    .map(({ examples }) => examples.map(({ path }) => path));

describe("a mount on a Node without pipe_wrap [needs: fuse]", function () {
  this.timeout(180_000);
  let cluster: LocalCluster;
  let client: WeirClient;
  let mount: ControlledProcess | undefined;
  let preload: string;
  let mountPoint: string;

  async function start(transport: string): Promise<void> {
    const environment = { NODE_OPTIONS: `--require ${preload}`, WEIR_FUSE_TRANSPORT: transport };
    mount = cluster.process(`fuse-${transport}`, "fuse", [], environment);
    mount.start();
    assert.equal((await mount.ready())["transport"], "native");
  }

  async function ofLeader() {
    const limits = { deadlineMs: 30_000, idempotent: true };
    const { problems } = await client.masters.call(masterApi.problems, { thorough: false }, limits);
    return degradedPaths(problems);
  }

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-fallback-"));
    preload = join(directory, "without-binding.cjs");
    await writeFile(preload, withoutBinding);
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 90_000,
    });
    mountPoint = cluster.config.fuse.mountPoint;
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });

  after(async () => {
    await mount?.stop();
    await detachAll(mountPoint);
    await client.close();
    await cluster.close();
  });

  it("falls back to libfuse, which is one problem for as long as it runs", async () => {
    await start("auto");
    await eventually("the leader reports it", async () => (await ofLeader()).length > 0);
    assert.deepEqual(await ofLeader(), [[mountPoint]]);
    assert.deepEqual(degradedPaths(await client.problems()), [[mountPoint]]);
    await mount!.stop();
    await eventually("the problem is gone", async () => (await ofLeader()).length === 0);
  });

  it("is no problem if libfuse was chosen", async () => {
    await start("native");
    assert.deepEqual(degradedPaths(await client.problems()), []);
  });
});

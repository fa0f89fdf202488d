import assert from "node:assert/strict";
import { mkdtemp, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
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

  function launch(name: string, settings: Record<string, string>): ControlledProcess {
    const environment = { NODE_OPTIONS: `--require ${preload}`, ...settings };
    mount = cluster.process(`fuse-${name}`, "fuse", [], environment);
    mount.start();
    return mount;
  }

  async function start(name: string, settings: Record<string, string>): Promise<void> {
    assert.equal((await launch(name, settings).ready())["transport"], "native");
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

  it("is refused, because the locks of libfuse would not exclude other mounts", async () => {
    const refused = launch("default", {});
    assert.notEqual(await refused.gone(), 0);
    assert.match(await refused.log(), /Hint: -o transport=native/);
    assert.equal(await mountedAt(mountPoint), undefined);
  });

  it("falls back to libfuse with local locks, which is one problem while it runs", async () => {
    await start("auto", { WEIR_FUSE_LOCKS: "mount" });
    await eventually("the leader reports it", async () => (await ofLeader()).length > 0);
    assert.deepEqual(await ofLeader(), [[mountPoint]]);
    assert.deepEqual(degradedPaths(await client.problems()), [[mountPoint]]);
    await mount!.stop();
    await eventually("the problem is gone", async () => (await ofLeader()).length === 0);
  });

  it("is no problem if libfuse was chosen", async () => {
    await start("native", { WEIR_FUSE_TRANSPORT: "native" });
    assert.deepEqual(degradedPaths(await client.problems()), []);
  });
});

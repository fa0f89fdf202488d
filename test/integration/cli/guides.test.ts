/**
 * Follows the guides that need only a cluster, a mount and a gateway. The pages build on each other,
 * as they do for a reader. Local directories stand in for the storage that they name.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { GuideShell } from "../../ecosystem/guide-shell.ts";
import { startGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { codeBlocks } from "../../support/page-commands.ts";

describe("the commands of the guides [needs: fuse]", function () {
  this.timeout(180_000);
  const cleanups = new AsyncDisposableStack();
  let shell: GuideShell;
  let gatewayUrl: string;

  /** Runs the sections in one shell. "" is the one before the first heading. */
  function follow(page: string, ...headings: string[]): Promise<string> {
    const script = headings
      .flatMap((heading) => codeBlocks(page, heading, "sh"))
      .join("")
      .replaceAll(/file:\/\/\/srv|s3:\/\/training/g, "file://$PWD/srv")
      .replaceAll("http://127.0.0.1:19999", gatewayUrl);
    return shell.run(script);
  }

  before(async () => {
    const directory = mkdtempSync(join(tmpdir(), "weir-guides-"));
    cleanups.defer(() => rmSync(directory, { recursive: true }));
    const cluster = await LocalCluster.start({ directory, masters: 1, workers: 2 });
    cleanups.defer(() => cluster.close());
    const gateway = await startGateway(cluster);
    cleanups.defer(gateway.stop);
    gatewayUrl = gateway.url;
    shell = new GuideShell("", cluster, { XDG_STATE_HOME: join(directory, "state") });
    await shell.run(`
      mkdir -p mnt .weir srv/{data,hot,cold,images}
      ln -s ../../root .weir/root
      echo '# Title' | tee README.md srv/data/hello.txt srv/images/a.jpg`);
    const mountPoint = join(shell.directory, "mnt");
    const mount = cluster.process("fuse", "fuse", ["--mount", mountPoint]);
    mount.start();
    cleanups.defer(async () => {
      await mount.kill();
      execFileSync("fusermount", ["-uz", mountPoint]);
    });
    await mount.ready();
  });

  after(() => cleanups.disposeAsync());

  it("write files, mount storage and cache it", async () => {
    await follow("guides/mounts.md", "", "Unions");
    const output = await follow(
      "getting-started.md",
      "Read and write files",
      "Use your own storage",
    );
    assert.equal(output.match(/^hello$/gm)?.length, 2);
    await follow("durability.md", "");
    assert.equal(await shell.run("cat .weir/root/score"), "0.93\n");
    await follow("guides/cli.md", "Paths");
    await follow("guides/mounts.md", "Changes made directly in the UFS");
    const headings = ["Load, replicate, persist and free", "Path policies", "Usage and quotas"];
    await follow("guides/caching.md", ...headings);
  });

  it("undo a deletion", async () => {
    await follow("guides/trash.md", "");
    assert.equal(await shell.run("ls mnt/projects/raw"), "2025\n");
  });

  it("mount a data set and one of its generations", async () => {
    await follow("guides/data-sets.md", "", "Generations");
    assert.equal(await shell.run("weir fs cat /images-v1/a.jpg"), "# Title\n");
  });

  it("run jobs, and return to a pipeline's earlier result", async () => {
    const output = await follow("guides/lineage.md", "Run a job", "Recovery and checkpoints");
    assert.match(output, /^apple\npear\npear$/m);
    const page = "guides/pipelines.md";
    await follow(page, "Write a pipeline", "Keep a result", "Run only what has changed");
    await follow(page, "List and compare runs", "Get it back");
    assert.equal(await shell.run("weir fs cat /chosen"), "pear\n");
  });

  it("use the REST API", async () => {
    await follow("guides/rest-api.md", "First requests", "Lineage");
    assert.match(await shell.run("weir fs cat /n"), /^1\n[^]*9\n$/);
  });
});

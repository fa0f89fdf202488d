import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { listFuseMounts } from "../../../src/cli/fuse-mounts/list.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weirIn } from "../support/weir-command.ts";

describe("paths in a local mount [needs: fuse]", function () {
  this.timeout(120_000);
  let home: string;
  let cluster: LocalCluster;
  const mounts: ReturnType<LocalCluster["process"]>[] = [];
  const run = (args: string[], cwd = home) =>
    weirIn({ cwd, environment: { WEIR_CONFIG: cluster.configPath } }, args);
  const fs = async (...args: string[]) => {
    const { status, stderr, stdout } = await run(["fs", ...args]);
    assert.equal(status, 0, stderr);
    return stdout;
  };
  const resolved = async (path: string, cwd?: string) => {
    const { stdout, stderr } = await run(["fs", "test", "--json", path], cwd);
    return stderr || (JSON.parse(stdout) as { path: string }).path;
  };

  before(async () => {
    home = mkdtempSync(join(tmpdir(), "weir-paths-"));
    cluster = await LocalCluster.start({ directory: home, masters: 1, workers: 1 });
    await fs("mkdir", "-p", "/a/b", "/old");
    for (const [name, subdirectory] of Object.entries({ mnt: "/", sub: "/old" })) {
      mkdirSync(join(home, name));
      mounts.push(
        cluster.process(name, "fuse", ["--mount", join(home, name)], {
          WEIR_FUSE_SUBDIRECTORY: subdirectory,
        }),
      );
      mounts.at(-1)!.start();
    }
    await Promise.all(mounts.map((mount) => mount.ready()));
    symlinkSync("mnt/a", join(home, "link"));
  });

  after(async () => {
    for (const mount of mounts) {
      await mount.kill();
      execFileSync("fusermount", ["-uz", join(home, mount.name)]);
    }
    await cluster.close();
    rmSync(home, { recursive: true });
  });

  it("may be absolute, relative or not yet existing", async () => {
    assert.equal(await resolved(`${home}/mnt/a/new/é`), "/a/new/é");
    assert.equal(await resolved("mnt"), "/");
    assert.equal(await resolved("../x", `${home}/mnt/a/b`), "/a/x");
    assert.equal(await resolved("/x", `${home}/mnt/a`), "/x");
    assert.match(await resolved("", `${home}/mnt/a`), /expected an absolute path/);
    assert.match(await resolved("mnt2/a"), /expected an absolute path/);
  });

  it("follow a mounted subdirectory through a rename, and stay inside it", async () => {
    await fs("mv", "mnt/old", "mnt/nëw");
    assert.equal(await resolved("sub/x"), "/nëw/x");
    assert.match(await resolved("sub/../a"), /leads out of the mount/);
  });

  it("resolve symbolic links as the kernel does, but rm removes only the link", async () => {
    await fs("ln", "-s", `${home}/mnt/a/b`, "mnt/inner");
    assert.equal(await resolved("link"), "/a");
    assert.equal(await resolved("mnt/inner/../x"), "/a/x");
    assert.equal((await run(["fs", "rm", "-r", "link"])).status, 64);
    await fs("rm", "-r", "mnt/inner");
    await fs("stat", "/a/b");
  });

  it("never remove or move the target of a link that is written with a slash", async () => {
    await fs("mkdir", "-p", "/kept/child");
    await fs("ln", "-s", "kept", "/latest");
    await fs("mv", "mnt/latest/", "mnt/previous");
    await fs("rm", "-r", "mnt/previous/");
    symlinkSync("mnt/kept", join(home, "outer"));
    assert.equal((await run(["fs", "rm", "-r", "outer/"])).status, 64);
    await fs("stat", "/kept/child");
  });

  it("never remove or move . and .., but move files into them", async () => {
    await fs("mkdir", "-p", "/dots/here", "/dots/other");
    const cwd = `${home}/mnt/dots/here`;
    for (const line of ["rm -r ..", "rm -r ./", "rm -r typo/..", "mv . /moved"]) {
      assert.match((await run(["fs", ...line.split(" ")], cwd)).stderr, /ends in "\."/, line);
    }
    await run(["fs", "mv", "../other", "."], cwd);
    await fs("stat", "/dots/here/other");
  });

  it("never remove, move or unmount the directory behind a mount point", async () => {
    for (const line of ["fs unmount sub --force", "fs rm -r sub/", "fs mv sub /moved"]) {
      assert.match((await run(line.split(" "))).stderr, /weir fuse unmount/, line);
    }
  });

  it("work in options", async () => {
    await fs("touch", "mnt/in");
    await run([
      "run",
      "--record-only",
      "--in",
      "mnt/in",
      "--out",
      "link/out",
      "--",
      "cat",
      "mnt/in",
    ]);
    assert.match((await run(["lineage", "ls"])).stdout, / \/a\/out +\/in +cat mnt\/in/);
  });

  it("are refused if Weir has the same path", async () => {
    await fs("mkdir", "-p", `weir:${home}/sub`);
    assert.match(await resolved(`${home}/sub/x`), /both a local mount and a path in Weir/);
    assert.equal(await resolved(`weir:${home}/sub/x`), `${home}/sub/x`);
  });

  it("are refused for another cluster of the same name", async () => {
    const other = await LocalCluster.start({
      directory: join(home, "other"),
      masters: 1,
      workers: 1,
    });
    const listing = run(["fs", "ls", "mnt", "-c", other.configPath]);
    assert.match((await listing.finally(() => other.close())).stderr, /belongs to another cluster/);
  });

  it("fail without hanging if the mount is hung or dead", async () => {
    const { pid } = (await listFuseMounts()).find(({ directory }) => directory === `${home}/mnt`)!;
    process.kill(pid!, "SIGSTOP");
    assert.match(await resolved("link/b"), /does not respond/);
    await mounts[0]!.kill();
    assert.match(await resolved("mnt/a"), /does not respond/);
    assert.equal(await resolved("/a"), "/a");
  });
});

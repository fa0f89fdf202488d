/** Tests trees of maximum depth on real processes, including paths that the UFS cannot store. */
import assert from "node:assert/strict";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";

describe("trees of maximum depth", function () {
  this.timeout(300_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const json = <T>(...args: string[]) => weirJson<T>(cluster.configPath, ...args);

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-deep-"));
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 60_000,
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    await client.stat("/");
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    // Use rm(1), which can remove trees deeper than PATH_MAX.
    const { execFileSync } = await import("node:child_process");
    if (directory !== undefined) execFileSync("rm", ["-rf", directory]);
  });

  /** Creates nested directories by parent inode until that fails, and returns the deepest path. */
  async function deepest(name: string): Promise<string> {
    let at: InodeId = rootInodeId;
    for (let path = ""; ; path += `/${name}`) {
      try {
        at = (await client.inodes.mkdir(at, name, { mode: 0o755, uid: 0, gid: 0 })).inode;
      } catch (error) {
        if (!hasCode(error, "NameTooLong")) throw error;
        return path;
      }
    }
  }

  it("are listed, counted, synced, changed, moved, checked and removed", async () => {
    const path = await deepest("d");
    assert.equal(path.length, 2 * 1024);
    await client.writeFile(`${path}/file`, new Uint8Array(10));
    assert.equal((await json<unknown[]>("fs", "ls", "--recursive", "/d")).length, 1024);
    const [count] = await json<{ directories: number }[]>("fs", "du", "/");
    assert.equal(count?.directories, 1024);
    assert.equal((await client.sync("/d", { recursive: true })).failed, 0);
    await json("fs", "mv", "/d", "/moved");
    assert.equal((await client.stat(`/moved${path.slice(2)}/file`)).size, 10);
    assert.equal((await weir(cluster.configPath, "fsck")).status, 0);
    await client.remove("/moved", { recursive: true });
    assert.equal(await client.exists("/moved"), false);
  });

  it("are not falsely detected when shallow trees are repeatedly moved into each other", async () => {
    for (const path of ["/one/stays", "/two/stays"]) await client.mkdir(path, { parents: true });
    for (let round = 0; round < 40; round++) {
      const [moved, other] = round % 2 === 0 ? ["one", "two"] : ["two", "one"];
      await client.rename(`/${moved}`, `/${other}/stays/${moved}`);
      await client.rename(`/${other}/stays/${moved}`, `/${other}/${moved}`);
      await client.rename(`/${other}/${moved}`, `/${moved}`);
    }
    assert.equal((await weir(cluster.configPath, "fsck")).status, 0);
  });

  it("are refused at the call where the UFS cannot store them, and the rest is persisted", async () => {
    const path = await deepest("n".repeat(255));
    await client.writeFile(`${path}/file`, new Uint8Array([1, 2, 3]));
    await eventually(
      "write-back to finish",
      async () => (await json<unknown[]>("writeback", "ls")).length === 0 || undefined,
      200_000,
    );
    assert.equal((await client.stat(`${path}/file`)).persistence, "persisted");
    const chunks: Uint8Array[] = [];
    for await (const chunk of client.readFile(`${path}/file`)) chunks.push(chunk);
    assert.deepEqual(Buffer.concat(chunks), Buffer.from([1, 2, 3]));
  });
});

/** Changes of whole trees on real masters, whose leader is killed in the middle of them. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { ClientCommand } from "../../src/rpc/client-commands.ts";
import { masterApi } from "../../src/rpc/master-api.ts";
import { parseModeChange } from "../../src/rpc/mode-change.ts";
import { eventually } from "../lib/eventually.ts";
import { LocalCluster } from "../lib/local-cluster.ts";
import { createCommand, TestSession } from "./master-cluster.ts";

const directories = 40;
const filesPerDirectory = 250;
const files = directories * filesPerDirectory;
const options = { deadlineMs: 30_000, idempotent: true };

describe("A tree that is changed when the leader is killed", function () {
  this.timeout(180_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-tree-failover-"));
    const overrides = { master: { retiredGraceMs: 500 } };
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1, overrides });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const status = () => client.masters.call(masterApi.status, { exact: undefined }, options);

  async function makeTree(path: string): Promise<void> {
    const top = await client.mkdir(path, { mode: 0o755 });
    const session = await TestSession.open(client.masters);
    for (let made = 0; made < directories; made++) {
      const { inode } = (await session.create(top.inode, `d${made}`, "directory")).status!;
      const creates = Array.from({ length: filesPerDirectory }, (_, i) => ({
        ...createCommand(inode, `f${i}`),
        writeType: "MUST_CACHE",
      }));
      await session.send(creates as ClientCommand[]);
    }
  }

  /** Kills the leader once `isUnderWay`, and starts it again when another one leads. */
  async function killLeader(isUnderWay: () => Promise<boolean>): Promise<void> {
    const { leader } = await status();
    const master = cluster.masters.find(({ name }) => name === leader)!;
    await eventually("the work to begin", isUnderWay, 60_000);
    await master.kill();
    await client.stat("/");
    master.start();
    await master.ready();
  }

  it("gets its owner and mode all the same, and is removed to the last inode", async () => {
    const before = (await status()).inodes;
    await makeTree("/tree");
    const made = (await status()).inodes;
    const mode = parseModeChange("600");
    const { id } = await client.treeOps.start("/tree", { mode, uid: 7, gid: undefined });
    await killLeader(async () => (await client.treeOps.get(id)).done > 0);
    const isOver = async () => (await client.treeOps.get(id)).openDirectories === 0;
    await eventually("the change to end", isOver, 60_000);
    let changed = 0;
    for await (const { name } of client.list("/tree")) {
      for await (const { status: file } of client.list(`/tree/${name}`)) {
        if (file.uid === 7 && file.mode === 0o600) changed += 1;
      }
    }
    assert.equal(changed, files);

    await client.remove("/tree", { recursive: true });
    await killLeader(async () => (await status()).inodes < made);
    // The trash is made with the first tree that goes there.
    await eventually(
      "all to be reclaimed",
      async () => (await status()).inodes <= before + 1,
      90_000,
    );
  });
});

/** Tests opening by path, as libfuse does, with a client that gets no change notifications. */
import assert from "node:assert/strict";
import { constants } from "node:fs";
import { WeirClient } from "../../src/client/client.ts";
import { PosixOperations } from "../../src/fuse/operations.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { rootInodeId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { StateMaster } from "../client/state-master.ts";
import { eventually } from "../support/eventually.ts";

describe("opening a path that another client has replaced", () => {
  const root = { uid: 0, gid: 0, groups: [] };
  let master: StateMaster;
  let clients: WeirClient[];
  let other: WeirClient;
  let operations: PosixOperations;

  beforeEach(async () => {
    master = await StateMaster.start();
    const { masters, ...config } = loadConfig({
      flags: { "security.insecure": true, "client.writeType": "MUST_CACHE" },
    });
    const here = { ...masters[0]!, host: "127.0.0.1", rpcPort: master.port };
    const options = { config: { ...config, masters: [here] }, logger: silentLogger, caller: root };
    clients = await Promise.all(
      ["mount", "other"].map((name) => WeirClient.connect({ ...options, name })),
    );
    other = clients[1]!;
    operations = new PosixOperations(clients[0]!.inodes, { readOnly: false, owner: root });
    for (const name of ["/a", "/a.new"]) await other.writeFile(name, new Uint8Array(0));
  });

  afterEach(async () => {
    await Promise.all(clients.map((each) => each.close()));
    await master.stop();
  });

  const opened = async () => operations.opened(await operations.openAt(["a"], 0)).inode;

  it("opens the new file while the old one still exists [slow]", async () => {
    await opened();
    await other.rename("/a.new", "/a");
    assert.equal(await opened(), (await other.stat("/a")).inode);
  });

  it("opens the new file after the old one is gone [slow]", async () => {
    await operations.files.walk(["a"]);
    await other.rename("/a.new", "/a");
    const keys = master.machine.state.entries("garbage/").map(([key]) => key);
    master.machine.done({ kind: "reapGarbage", keys });
    assert.equal(await opened(), (await other.stat("/a")).inode);
  });

  it("truncates the new file, not the old one", async () => {
    const former = await other.stat("/a");
    await other.inodes.truncate(former.inode, 5);
    await operations.files.walk(["a"]);
    await other.rename("/a.new", "/a");
    await operations.openAt(["a"], constants.O_WRONLY | constants.O_TRUNC);
    assert.equal(master.machine.inode(former.inode).size, 5);
  });

  it("checks a name that it creates again and again once a second, and for each append [slow]", async () => {
    const { inodes } = clients[0]!;
    const [create, checks] = [inodes.create.bind(inodes), [] as boolean[]];
    inodes.create = (parent, name, options) => {
      checks.push(options.keepsContent === true);
      return create(parent, name, options);
    };
    const place = { parent: rootInodeId, name: "db-journal" };
    const isChecked = async (flags: number) => {
      await operations.release(
        await operations.createOrOpen(place, { mode: 0o644, umask: 0, flags }),
      );
      await operations.unlink(place);
      return checks.at(-1);
    };
    await isChecked(constants.O_RDWR | constants.O_TRUNC);
    assert.equal(await isChecked(constants.O_RDWR), true, "a removal is no check");
    assert.equal(await isChecked(constants.O_RDWR | constants.O_APPEND), true);
    await eventually("the next check", async () => (await isChecked(constants.O_RDWR)) === true);
  });

  it("fails without leaking a handle if the path was removed", async () => {
    await operations.files.walk(["a"]);
    await other.remove("/a");
    await assert.rejects(opened(), { code: "NotFound" });
    assert.equal(operations.openHandles, 0);
  });
});

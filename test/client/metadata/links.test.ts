/** Tests that symbolic links in any path component behave as they do on a mount. */
import assert from "node:assert/strict";
import { WeirClient } from "../../../src/client/client.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { StateMaster } from "../state-master.ts";

describe("symbolic links in the paths of a client", () => {
  let master: StateMaster;
  let client: WeirClient;

  before(async () => {
    master = await StateMaster.start();
    const { masters, ...config } = loadConfig({
      flags: { "security.insecure": true, "client.writeType": "MUST_CACHE" },
    });
    const here = { ...masters[0]!, host: "127.0.0.1", rpcPort: master.port };
    client = await WeirClient.connect({
      config: { ...config, masters: [here] },
      logger: silentLogger,
      name: "test",
      caller: { uid: 0, gid: 0, groups: [] },
    });
    await client.mkdir("/data/2026-12", { parents: true });
    await client.writeFile("/data/2026-12/x", new Uint8Array(0));
    await client.symlink("2026-12", "/data/current");
    await client.symlink("../data/current/x", "/data/file");
  });

  after(async () => {
    await client.close();
    await master.stop();
  });

  const nameOf = async (path: string) => {
    const names: string[] = [];
    for await (const { name } of client.list(path)) names.push(name);
    return names;
  };

  it("are followed in any component", async () => {
    const { inode } = await client.stat("/data/2026-12/x");
    assert.equal((await client.stat("/data/current/x")).inode, inode);
    assert.equal((await client.stat("/data/file", { follow: true })).inode, inode);
    assert.deepEqual(await nameOf("/data/current"), ["x"]);
    await client.setAttributes("/data/file", { mode: 0o600 });
    assert.equal((await client.stat("/data/2026-12/x")).mode, 0o600);
    await client.mkdir("/data/current/a/b", { parents: true });
    assert.ok(await client.exists("/data/2026-12/a/b"));
  });

  it("are followed on write, even if the target does not exist yet", async () => {
    await client.symlink("/data/current/new", "/data/to-new");
    await client.writeFile("/data/to-new", new Uint8Array(0));
    assert.equal((await client.stat("/data/2026-12/new")).kind, "file");
    assert.equal((await client.stat("/data/to-new")).kind, "symlink");
  });

  it("are not followed when they are removed, renamed or inspected", async () => {
    await client.symlink("current", "/data/old");
    await client.rename("/data/old", "/data/older");
    assert.equal((await client.stat("/data/older")).target, "current");
    await client.remove("/data/older", { recursive: true });
    assert.ok(await client.exists("/data/2026-12/x"));
  });

  it("can change owner without affecting their target", async () => {
    await client.symlink("/data", "/mine");
    const link = await client.stat("/mine");
    await client.treeOps.start("/mine", { uid: 7, gid: undefined, mode: undefined });
    const begun = await client.treeOps.all();
    assert.deepEqual(
      begun.map(({ path }) => path),
      ["/mine"],
      String(link.inode),
    );
  });

  it("are rejected if they loop, or belong to another user in a world-writable directory", async () => {
    await client.symlink("two", "/data/one");
    await client.symlink("one", "/data/two");
    const isLoop = (thrown: unknown) => hasCode(thrown, "InvalidArgument");
    await assert.rejects(client.setAttributes("/data/one", { mode: 0o600 }), isLoop);
    await client.mkdir("/tmp");
    await client.setAttributes("/tmp", { mode: 0o1777 });
    await client.as({ uid: 7, gid: 7, groups: [] }).symlink("/data/file", "/tmp/trap");
    const isRefused = (thrown: unknown) => hasCode(thrown, "PermissionDenied");
    await assert.rejects(client.setAttributes("/tmp/trap", { mode: 0o666 }), isRefused);
    await assert.rejects(client.writeFile("/tmp/trap", new Uint8Array(0)), isRefused);
  });
});

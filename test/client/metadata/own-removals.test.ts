/** Tests that a client sees its own removals at once, without the change feed. */
import assert from "node:assert/strict";
import { WeirClient } from "../../../src/client/client.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { StateMaster } from "../state-master.ts";

describe("a file whose status is cached without the name that it loses", () => {
  let master: StateMaster;
  let client: WeirClient;

  before(async () => {
    master = await StateMaster.start();
    const { masters, ...config } = loadConfig({ flags: { "security.insecure": true } });
    const here = { ...masters[0]!, host: "127.0.0.1", rpcPort: master.port };
    client = await WeirClient.connect({
      config: { ...config, masters: [here] },
      logger: silentLogger,
      name: "test",
      caller: { uid: 0, gid: 0, groups: [] },
    });
  });
  after(async () => {
    await client.close();
    await master.stop();
  });

  const at = (name: string) => ({ parent: rootInodeId, name });
  const removals: Record<string, (name: string) => Promise<void>> = {
    unlink: (name) => client.inodes.unlink(rootInodeId, name),
    rename(name) {
      master.machine.create("/other", { writeType: "MUST_CACHE" });
      return client.inodes.rename(at("other"), at(name));
    },
  };
  for (const [name, remove] of Object.entries(removals)) {
    it(`has one link fewer right after ${name}`, async () => {
      const { inode } = master.machine.create(`/${name}`, { writeType: "MUST_CACHE" });
      master.machine.done({ kind: "link", inode, ...at(`${name}-link`) });
      assert.equal((await client.inodes.getStatus(inode)).nlink, 2);
      await remove(name);
      assert.equal((await client.inodes.getStatus(inode)).nlink, 1);
    });
  }
});

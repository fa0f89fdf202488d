import assert from "node:assert/strict";
import { WeirClient } from "../../../../src/client/client.ts";
import { Weir } from "../../../../src/client/sdk.ts";
import { loadConfig } from "../../../../src/lib/config/config.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";

async function readsLocalCode(client: WeirClient): Promise<boolean> {
  let reads = false;
  client.jobs.repro = async (options) => {
    reads = options?.currentCode !== undefined;
    return [];
  };
  await new Weir(client).repro();
  return reads;
}

describe("the SDK's repro", () => {
  it("reads no local files while it acts as another user", async () => {
    const config = loadConfig({ environment: {}, flags: { "security.insecure": true } });
    const admin = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    try {
      assert.equal(await readsLocalCode(admin), true);
      assert.equal(await readsLocalCode(admin.as({ uid: 7, gid: 7, groups: [] })), false);
    } finally {
      await admin.close();
    }
  });
});

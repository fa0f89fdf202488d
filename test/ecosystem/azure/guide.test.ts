import assert from "node:assert/strict";
import { Azurite } from "../../support/servers/azurite.ts";
import { withReader } from "../manual/reader.ts";

describe("The guide to Azure Blob Storage [needs: fuse]", function () {
  this.timeout(600_000);

  it("mounts a container", async () => {
    await using servers = new AsyncDisposableStack();
    const azurite = servers.adopt(await Azurite.start(), (server) => server.close());
    const { endpoint, accountKey } = azurite.options;
    await azurite.container("logs").create();
    await azurite.container("logs").uploadBlockBlob("a", "stored", 6);
    await withReader(
      async (reader) => {
        reader.standIns.set("az://logs", `az://logs --option endpoint=${endpoint}`);
        await reader.follow("guides/mounts.md", "Azure Blob Storage");
        assert.equal(await reader.run("cat mnt/logs/a"), "stored");
      },
      { AZURE_KEY: accountKey },
    );
  });
});

import assert from "node:assert/strict";
import { withReader } from "../manual/reader.ts";
import { startHdfs } from "./mini-hdfs.ts";

describe("The guide to HDFS [needs: maven] [needs: fuse]", function () {
  this.timeout(600_000);

  it("mounts a directory", async () => {
    await using servers = new AsyncDisposableStack();
    const { address } = servers.adopt(await startHdfs(1), (server) => server.close());
    const url = `http://${address}/webhdfs/v1/warehouse/table`;
    const made = await fetch(`${url}?user.name=hdfs&op=MKDIRS&permission=777`, { method: "PUT" });
    assert.ok(made.ok);
    await withReader(async (reader) => {
      reader.standIns.set("namenode:9870", address);
      await reader.follow("guides/mounts.md", "HDFS");
      assert.equal(await reader.run("ls mnt/warehouse"), "table\n");
    });
  });
});

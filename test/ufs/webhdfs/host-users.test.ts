import assert from "node:assert/strict";
import { HostUsers } from "../../../src/ufs/webhdfs/host-users.ts";

describe("local user names", () => {
  it("map to their ids, and unknown users map to nobody", async () => {
    const users = await HostUsers.read("/etc/passwd", "/no/such/file");
    assert.deepEqual([users.uidOf("root"), users.userOf(0)], [0, "root"]);
    assert.deepEqual([users.uidOf("4711"), users.userOf(4_294_000_000)], [4711, "4294000000"]);
    assert.deepEqual([users.uidOf("no such user"), users.gidOf("root")], [65_534, 65_534]);
  });
});

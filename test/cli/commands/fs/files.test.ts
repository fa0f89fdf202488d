import assert from "node:assert/strict";
import { touch } from "../../../../src/cli/commands/fs/files.ts";
import type { FileStatus } from "../../../../src/rpc/protocol/namespace.ts";

describe("weir fs touch", () => {
  it("requests the current time instead of a timestamp, so that write permission suffices", async () => {
    const asked: unknown[] = [];
    const status = { kind: "file" } as FileStatus;
    const client = {
      stat: () => Promise.resolve(status),
      writeFile: () => Promise.reject(new Error("it is there")),
      setAttributes: (path: string, changes: object) => {
        asked.push([path, changes]);
        return Promise.resolve(status);
      },
    };
    await touch(client, "/shared", true);
    assert.deepEqual(asked, [["/shared", { touch: true }]]);
  });
});

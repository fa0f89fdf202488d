import assert from "node:assert/strict";
import { writeAndClose } from "../../../src/client/by-path/file-streams.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { WeirError } from "../../../src/lib/errors.ts";

describe("writing a whole file", () => {
  it("has an unknown outcome if it fails after the file was truncated or created", async () => {
    const refused = new WeirError("NoSpace", "Cannot write: all is full", {
      outcome: "notApplied",
    });
    const done: string[] = [];
    const handle = {
      status: { size: 9 },
      truncate: async () => void done.push("truncate"),
      write: () => Promise.reject(refused),
      abandon: async () => void done.push("abandon"),
    } as unknown as FileHandle;
    const writing = writeAndClose(handle, Buffer.from("new"), { append: false });
    await assert.rejects(writing, { code: "NoSpace", outcome: "unknown" });
    assert.deepEqual(done, ["truncate", "abandon"]);
  });
});

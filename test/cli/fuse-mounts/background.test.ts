import assert from "node:assert/strict";
import { mountsText } from "../../../src/cli/commands/fuse/fuse.ts";
import { shellWord } from "../../../src/lib/shell-word.ts";

describe("the list of local mounts", () => {
  it("shows the cleanup command for unresponsive mounts", () => {
    const text = mountsText([
      {
        directory: "/mnt/a",
        source: "weir",
        state: "running",
        pid: 12,
        cluster: "weir",
        transport: "kernel",
        since: "2026-01-01T00:00:00.000Z",
      },
      { directory: "/mnt/b", source: "weir", state: "dead", hint: "weir fuse unmount /mnt/b" },
    ]);
    assert.deepEqual(text.trimEnd().split("\n"), [
      "DIRECTORY  CLUSTER  TRANSPORT  PROCESS  STATE",
      "/mnt/a     weir     kernel     12       running",
      "/mnt/b     -        -          -        dead",
      "/mnt/b is dead. To clean up: weir fuse unmount /mnt/b",
    ]);
  });

  it("quotes paths for the shell", () => {
    assert.equal(shellWord("/mnt/it's"), "'/mnt/it'\\''s'");
    assert.equal(shellWord("/mnt/a-b"), "/mnt/a-b");
  });
});

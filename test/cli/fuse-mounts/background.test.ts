import assert from "node:assert/strict";
import { mountsText } from "../../../src/cli/commands/fuse/fuse.ts";
import { lastErrorIn, readinessIn } from "../../../src/cli/fuse-mounts/background.ts";
import { shellWord } from "../../../src/lib/shell-word.ts";

describe("a background mount", () => {
  const log = [
    '{"level":30,"msg":"mounted"}',
    'READY {"mountPoint":"/a","transport":"kernel","pid":8,"supervisorPid":7}',
    'Cannot use "weir.yaml":',
    '  "fuse.uid" is "ann": wanted a number',
    '{"level":30,"msg":"stopping"}',
    "",
  ].join("\n");

  it("is ready only when its own process logs readiness", () => {
    assert.equal(readinessIn(log, 7)!.mountPoint, "/a");
    assert.equal(readinessIn(log, 8), undefined);
    assert.equal(readinessIn(log.slice(0, 60), 7), undefined);
  });

  it("reports its complete final error message on failure, and no other log lines", () => {
    assert.equal(
      lastErrorIn(log),
      'Cannot use "weir.yaml":\n  "fuse.uid" is "ann": wanted a number',
    );
    assert.equal(lastErrorIn("Killed\n"), undefined);
  });
});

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

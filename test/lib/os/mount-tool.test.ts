import assert from "node:assert/strict";
import { closeSync, constants } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import { runMountTool } from "../../../src/lib/os/mount-tool.ts";

describe("a program that is run on a mount", () => {
  it("ends with its status, with 1 where it is killed, and with none where there is none", async () => {
    assert.equal(await runMountTool("sh", ["-c", "exit 10"]), 10);
    assert.equal(await runMountTool("sh", ["-c", "kill -9 $$"]), 1);
    assert.equal(await runMountTool("no-such-program", []), undefined);
  });

  it("leaves no timer behind where there is none: the process would not end before it", async () => {
    const timers = () => process.getActiveResourcesInfo().filter((each) => each === "Timeout");
    // That of this test is set by now.
    await nextTurn();
    const before = timers().length;
    await runMountTool("no-such-program", []);
    assert.ok(timers().length <= before);
  });

  it("is killed when it does not come back", async function () {
    this.timeout(30_000);
    assert.equal(await runMountTool("sleep", ["60"]), 1);
  });

  it("does not keep a connection to the kernel alive that libfuse has opened [needs: fuse]", async () => {
    const { default: koffi } = await import("koffi");
    // Node's own descriptors end with an exec.
    const open = koffi.load("libc.so.6").func("int open(const char *path, int flags)");
    const fd = open("/dev/fuse", constants.O_RDWR) as number;
    try {
      const hasNot = `[ "$(readlink /proc/$$/fd/${String(fd)})" != /dev/fuse ]`;
      assert.equal(await runMountTool("sh", ["-c", hasNot]), 0);
    } finally {
      closeSync(fd);
    }
  });
});

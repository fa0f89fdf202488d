import assert from "node:assert/strict";
import { closeSync, constants } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import { runMountTool } from "../../../src/lib/os/mount-tool.ts";

describe("a program that is run on a mount", () => {
  it("yields its exit status, 1 if killed, and no status if it does not exist", async () => {
    assert.equal(await runMountTool("sh", ["-c", "exit 10"]), 10);
    assert.equal(await runMountTool("sh", ["-c", "kill -9 $$"]), 1);
    assert.equal(await runMountTool("no-such-program", []), undefined);
  });

  it("leaves no timer that delays exit if it does not exist", async () => {
    const timers = () => process.getActiveResourcesInfo().filter((each) => each === "Timeout");
    // Wait until this test's own timer is set.
    await nextTurn();
    const before = timers().length;
    await runMountTool("no-such-program", []);
    assert.ok(timers().length <= before);
  });

  it("is killed when it hangs", async function () {
    this.timeout(30_000);
    assert.equal(await runMountTool("sleep", ["60"]), 1);
  });

  it("does not inherit libfuse's kernel connection [needs: fuse]", async () => {
    const { default: koffi } = await import("koffi");
    // Node opens its own descriptors with close-on-exec.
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

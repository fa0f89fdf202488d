import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Privileges } from "../../../src/fuse/kernel/privileges.ts";
import { capabilitiesXattr } from "../../../src/rpc/inode-rules/xattr.ts";
import type { PosixOperations } from "../../../src/fuse/operations.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { statusOfFile } from "../status.ts";

describe("Privilege removal on write", () => {
  const handle = 1;
  let mode: number;
  let removals: number;
  let privileges: Privileges;

  beforeEach(() => {
    [mode, removals] = [0o755, 0];
    const status = () => ({ ...statusOfFile(5), mode, hasXattrs: true });
    const operations = {
      opened: status,
      statusOfOpen: async () => status(),
      setAttributes: async (_: InodeId, changes: { mode: number }) => (mode = changes.mode),
      files: { getXattr: () => nextTurn() },
      removeXattr: async () => removals++,
    };
    privileges = new Privileges(operations as unknown as PosixOperations);
  });

  it("clears setuid every time, and capabilities once each time they are set", async () => {
    await privileges.beforeWrite(handle, true);
    mode = 0o4755;
    await privileges.beforeWrite(handle, true);
    assert.deepEqual([mode, removals], [0o755, 1]);
    privileges.onSet(capabilitiesXattr);
    await privileges.beforeWrite(handle, false);
    assert.equal(removals, 2);
  });

  it("clears capabilities that were set during an earlier removal", async () => {
    const first = privileges.beforeWrite(handle, false);
    await nextTurn();
    privileges.onSet(capabilitiesXattr);
    await first;
    await privileges.beforeWrite(handle, false);
    assert.equal(removals, 2);
  });

  it("keeps a handle's writes in order while one waits for the masters", async () => {
    const order: number[] = [];
    const write = (place: number) =>
      privileges.beforeWrite(handle, false).then(() => order.push(place));
    await Promise.all([write(1), write(2)]);
    assert.deepEqual([order, removals], [[1, 2], 1]);
  });
});

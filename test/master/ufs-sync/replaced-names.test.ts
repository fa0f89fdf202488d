/** Tests that looking up names reveals nothing about a private directory. */
import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { observeNames } from "../../../src/master/ufs-sync/replaced-names.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import { cacheOnly, entryOf, Machine } from "../state/machine-fixture.ts";

describe("observing a name in a private directory", () => {
  it("reports a conflict only to those who may search it", async () => {
    const machine = Machine.make();
    machine.mkdir("/d", { mode: 0o700 });
    machine.create("/d/f", cacheOnly);
    const sync = {
      reader: machine.state,
      lister: { listAt: () => Promise.resolve({ entries: [entryOf("f")] }) },
      movesOf: () => new MoveIndex(),
      latestOpAt: () => undefined,
    } as unknown as Parameters<typeof observeNames>[0];
    const observeAs = (uid: number) =>
      observeNames(
        sync,
        {
          parent: rootInodeId,
          below: ["d"],
          names: ["f"],
          mode: "strict",
          caller: { uid, gid: uid, groups: [] },
        },
        new AbortController().signal,
      );
    await assert.rejects(observeAs(1000), { code: "Conflict" });
    assert.deepEqual(await observeAs(1001), []);
  });
});

import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { nextUnstaged } from "../../../src/master/handlers/staging.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import { maxJoinedExtents } from "../../../src/rpc/protocol/multipart.ts";
import { layoutPageExtents } from "../../../src/rpc/protocol/types/layouts.ts";
import { blockSizeBytes, Machine } from "../state/machine-fixture.ts";
import { Upload } from "../state/upload-fixture.ts";

describe("nextUnstaged", () => {
  it("spills nothing of a file that has lost data beyond its first layout page", async () => {
    const machine = Machine.make();
    machine.isChecked = false;
    const session = machine.openSession();
    const [live, dying] = [machine.worker("one"), machine.worker("two")];
    const upload = new Upload(machine, { session, holders: [live], directory: rootInodeId });
    const count = Math.ceil(layoutPageExtents / maxJoinedExtents);
    const partBytes = maxJoinedExtents * blockSizeBytes;
    const parts = Array.from({ length: count }, (_, i) => upload.put(i + 1, partBytes));
    const commit = { ...upload.beginPart(1), holders: [dying] };
    const last = { ...parts[0]!, number: count + 1, inode: commit.inode };
    machine.allDone([commit, last], session);
    upload.startJoin();
    for (const part of [...parts, last]) machine.done(upload.joinStep([part]), session);
    const layouts = new LayoutBuilder({
      reader: machine.state,
      locations: new Locations(),
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
    assert.equal((await nextUnstaged(layouts, upload.file)).length, 4);
    machine.done({ kind: "workerLost", worker: dying });
    await assert.rejects(nextUnstaged(layouts, upload.file), { code: "Stale" });
  });
});

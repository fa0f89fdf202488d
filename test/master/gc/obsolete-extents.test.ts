import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { clearObsoleteExtents } from "../../../src/master/gc/obsolete-extents.ts";
import { clearStepLimit } from "../../../src/master/state/extents/extent-rows.ts";
import { multipartPageSize } from "../../../src/rpc/protocol/multipart.ts";
import { batchesOf } from "../../../src/lib/collections/batches.ts";
import { checkInvariants } from "../state/invariants.ts";
import { blockSizeBytes } from "../state/machine-fixture.ts";
import { Upload } from "../state/upload-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

describe("clearObsoleteExtents", () => {
  let fixture: LeaderFixture;
  beforeEach(() => void (fixture = new LeaderFixture()));
  afterEach(() => fixture.end());

  /** Aborts an upload of `count` parts, and releases them. */
  function releaseParts(count: number, partBytes: number) {
    const { machine } = fixture;
    machine.isChecked = false;
    const writer = { session: machine.openSession(), holders: [machine.worker("one")] };
    const upload = new Upload(machine, { ...writer, directory: rootInodeId });
    const numbers = Array.from({ length: count }, (_, i) => upload.put(i + 1, partBytes).number);
    machine.done({ kind: "abortUpload", upload: upload.id });
    for (const page of batchesOf(numbers, multipartPageSize)) machine.done(upload.reap(...page));
    return writer;
  }

  /** Runs one round, and returns the number of extents that each log entry deleted. */
  async function round(): Promise<number[]> {
    const { machine, leaderTerm, clock } = fixture;
    const deleted: number[] = [];
    const { state } = machine;
    const remove = state.delete.bind(state);
    state.delete = (key) => {
      if (key.startsWith("extent/")) deleted[deleted.length - 1]!++;
      remove(key);
    };
    await clearObsoleteExtents({
      reader: state,
      leaderTerm,
      clock,
      logger: silentLogger,
      isShortOfSpace: () => false,
      propose: (commands) => (deleted.push(0), fixture.propose(commands)),
    });
    checkInvariants(state);
    return deleted;
  }

  it("finishes a truncation in its first round, even behind the parts of a large upload", async () => {
    const { machine } = fixture;
    const writer = releaseParts(640, 1);
    const { inode } = machine.write("/log", 2 * clearStepLimit * blockSizeBytes, writer);
    machine.done({ kind: "truncate", inode, size: 1 }, writer.session);
    // Appends are refused while this is set.
    assert.equal(machine.inode(inode).cleared?.tailFrom, 1);
    // Eleven entries for the two pages of parts, and two for the file.
    assert.equal((await round()).length, 13);
    assert.equal(machine.inode(inode).cleared?.tailFrom, undefined);
    assert.deepEqual(machine.state.entries("clearing/"), []);
  });

  it("deletes no more extents in one log entry than in one command", async () => {
    releaseParts(10, 100 * blockSizeBytes);
    assert.deepEqual(await round(), [200, 200, 200, 200, 200]);
  });
});

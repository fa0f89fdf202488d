import assert from "node:assert/strict";
import { systemClock } from "../../../src/lib/clock.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import {
  noFiles,
  runShareJob,
  type ShareJobOptions,
} from "../../../src/master/data-sets/share-job.ts";
import { buildOf, dataSetsOf } from "../../../src/master/state/core/data-sets.ts";
import { workKey } from "../../../src/rpc/protocol/data-sets.ts";
import { noShare } from "../../../src/rpc/protocol/types/cache-shares.ts";
import { Machine } from "../state/machine-fixture.ts";

describe("the load of a data set of 100 bytes in a share", () => {
  /** Returns whether a worker may exceed its even part of the share's maximum. */
  async function mayBorrow(given: {
    maxBytes: number;
    freeBytes: number;
    loadedBytes?: number;
    above?: string;
    rangeBytes?: number;
    upLinks?: number;
  }): Promise<boolean> {
    const { maxBytes, freeBytes, loadedBytes, above = "", rangeBytes, upLinks = 0 } = given;
    const machine = Machine.make();
    const worker = machine.worker("only");
    const place = { parent: rootInodeId, name: "set", uri: "s3://set", options: {} };
    machine.done({ kind: "mount", ...place, readOnly: true, immutable: true });
    const { id: mount, root: directory } = dataSetsOf(machine.state)[0]!;
    const build = buildOf(machine.state, { id: mount })!;
    const totals = { rows: 10, files: 10, bytes: 100, upLinks, digest: 1 };
    const file = { path: "p", fingerprint: "f", size: 9, id: "0".repeat(22), footerOffset: 5 };
    machine.done({
      kind: "addIndexPart",
      mount,
      build: build.id,
      work: workKey(build.pending[0]!),
      parts: [{ firstKey: "a", lastKey: "z", ...totals, ...file }],
      rest: [],
      skipped: 0,
      hasPrivate: false,
    });
    const from = dataSetsOf(machine.state)[0]!.index.generations[0]!.first;
    const to = (from + 8) as InodeId;
    const range =
      rangeBytes === undefined ? undefined : { from, to, baseLength: 2, bytes: rangeBytes };
    const job = { what: "load", pattern: undefined, bytesPerSecond: undefined, range } as const;
    const id = machine.done({ kind: "startDataJob", inode: directory, job }).treeOp!;
    const after = loadedBytes === undefined ? undefined : `${from + 5}`;
    if (loadedBytes !== undefined) {
      const files = { ...noFiles, rows: 5, cached: [{ worker, bytes: loadedBytes }] };
      const blank = { after: undefined, names: [], scanned: 0, error: undefined, last: false };
      machine.done({ kind: "stepTreeOp", treeOp: id, directory, ...blank, upTo: after, files });
    }
    const rooms: number[] = [];
    const options: ShareJobOptions = {
      reader: machine.state,
      clock: systemClock,
      propose: async (commands) => commands.map((command) => machine.run(command)),
      roomOn: () => 10_000,
      shares: {
        of: () => noShare,
        freeBytesIn: () => freeBytes,
        loadRoomOn: (_worker, _share, how) => (how?.isFree === true ? 10_000 : maxBytes),
      },
      run: async (task) => {
        assert(task.kind === "share");
        rooms.push(task.roomBytes);
        const counts = { matched: 0, matchedBytes: 0, ownBytes: 0, movedBytes: 0 };
        const view = { placement: 0, workers: 1 };
        return { kind: "shareDone", taskId: 1, ...counts, ...view, failures: [], failed: [] };
      },
    };
    const follow = async () => noFiles;
    const run = { id, job, caller: "superuser", directory, after, above, follow } as const;
    await runShareJob(options, run, new AbortController().signal);
    return rooms[0]! > maxBytes;
  }

  it("may borrow for a directory that fits, unless links can lead to more", async () => {
    const directory = { maxBytes: 50, freeBytes: 50, rangeBytes: 10 };
    assert.equal(await mayBorrow(directory), true);
    assert.equal(await mayBorrow({ ...directory, upLinks: 1 }), false);
    assert.equal(
      await mayBorrow({ ...directory, upLinks: 1, maxBytes: 100, freeBytes: 100 }),
      true,
    );
  });

  it("does not count its own files against itself when it resumes", async () => {
    const resumed = { maxBytes: 120, freeBytes: 70, loadedBytes: 50 };
    assert.equal(await mayBorrow(resumed), true);
    assert.equal(await mayBorrow({ ...resumed, freeBytes: 40 }), false);
    assert.equal(await mayBorrow({ ...resumed, above: "set/" }), false);
  });

  it("does not count them twice before the workers have reported to a new leader", async () => {
    assert.equal(await mayBorrow({ maxBytes: 70, freeBytes: 70, loadedBytes: 50 }), false);
  });
});

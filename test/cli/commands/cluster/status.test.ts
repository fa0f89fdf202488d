import assert from "node:assert/strict";
import { statusText } from "../../../../src/cli/commands/cluster/status.ts";
import type { WorkerId } from "../../../../src/lib/ids.ts";
import type { DiskTrouble } from "../../../../src/rpc/protocol/types/workers.ts";

describe("weir status", () => {
  const linesOf = (disks: DiskTrouble | undefined) => {
    const worker = {
      id: 7 as WorkerId,
      uuid: "u",
      host: "h",
      address: "h:1",
      silentMs: 0,
      tiers: [],
      ...({ state: "live", misplaced: undefined } as const),
      disks,
    };
    const text = statusText({
      problems: [],
      warnings: [],
      clusterName: "c",
      clusterId: undefined,
      leader: "m",
      inodes: 1,
      elections: [],
      underReplicatedPaths: 0,
      masters: [],
      workers: [worker],
      mount: { path: "/mnt", mounted: false },
    });
    return text.split("\n").filter((line) => line.startsWith("Worker "));
  };

  it("shows failing disks, the data still to be moved off them, and detected corruption", () => {
    assert.deepEqual(linesOf(undefined), []);
    const [first, second] = ["/a", "/b"].map((path) => ({ path, reason: "i/o error" }));
    const failing = [
      { ...first!, blockFiles: 2 },
      { ...second!, blockFiles: 0 },
    ];
    assert.deepEqual(linesOf({ damagedBlocks: 0, repairedBlocks: 0, failing }), [
      'Worker 7 does not use "/a" any more (i/o error); still to be moved: 2 block files',
      'Worker 7 does not use "/b" any more (i/o error); all needed data has been moved',
    ]);
    const hanging = [{ ...first!, blockFiles: 2, hangs: true }];
    assert.deepEqual(linesOf({ damagedBlocks: 0, repairedBlocks: 0, failing: hanging }), [
      'Worker 7 does not use "/a" for now (i/o error); it holds 2 block files',
    ]);
    assert.deepEqual(linesOf({ damagedBlocks: 3, repairedBlocks: 2, failing: [] }), [
      "Worker 7 has found 3 corrupt blocks, and repaired 2 since it started: see its log",
    ]);
  });
});

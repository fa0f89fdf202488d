import assert from "node:assert/strict";
import { attemptsOf } from "../../../../src/api/lineage.ts";
import { lineageSheet } from "../../../../src/cli/commands/lineage/lineage.ts";
import type { LineageInfo } from "../../../../src/rpc/protocol/lineage/jobs.ts";

describe("a lineage", () => {
  const lineage = {
    id: 1,
    state: "done",
    owner: { uid: 0, gid: 0, groups: [], isAdmin: true },
    job: { argv: ["sort"], timeoutMs: 1000 },
    inputs: [],
    outputs: [],
    attempts: [
      {
        epoch: 4711,
        worker: 1,
        startedWallMs: 1_700_000_000_000,
        durationMs: 5,
        io: { inputMs: 20, readMs: 3, outputMs: 0 },
        exitCode: 1,
        error: "bad",
      },
      { epoch: 4800, worker: 2, startedWallMs: 1_700_000_060_000, durationMs: 37, exitCode: 0 },
    ],
  } as unknown as LineageInfo;

  it("numbers its attempts and shows their start in wall-clock time", () => {
    const text = lineageSheet(lineage);
    assert.match(text, /\n +1 +4711 +1 +2023-11-14T22:13:20\.000Z +5 ms +23 ms +1 +bad\n/);
    assert.match(text, /\n +2 +4800 +2 +2023-11-14T22:14:20\.000Z/);
    assert.equal(attemptsOf(lineage).attempts[0]?.startedMs, 1_700_000_000_000);
  });

  it("is shown with the escape sequences in its command quoted", () => {
    const job = { ...lineage.job, argv: ["sort\u001b]52;c;eA==\u0007"] };
    assert.match(lineageSheet({ ...lineage, job }), / \$'sort\\033\]52;c;eA==\\a'\n/);
  });
});

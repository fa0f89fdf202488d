import assert from "node:assert/strict";
import { logsOf } from "../../../../src/api/lineage.ts";
import { lineageSheet } from "../../../../src/cli/commands/lineage/lineage.ts";
import type { LineageInfo } from "../../../../src/rpc/protocol/namespace.ts";

describe("a lineage", () => {
  const lineage = {
    id: 1,
    state: "done",
    owner: { uid: 0, gid: 0, groups: [], isAdmin: true },
    job: { argv: ["sort"], timeoutMs: 1000 },
    inputs: [],
    outputs: [],
    attempts: [
      { epoch: 4711, worker: 1, startedMs: 114_200, durationMs: 5, exitCode: 1, error: "bad" },
      { epoch: 4800, worker: 2, startedMs: 2_000_900, durationMs: 37, exitCode: 0 },
    ],
  } as unknown as LineageInfo;

  it("numbers its attempts and shows their start in cluster time", () => {
    const text = lineageSheet(lineage);
    assert.match(text, /\n +1 +4711 +1 +114 s after the cluster began +5\.0 ms +1 +bad\n/);
    assert.match(text, /\n +2 +4800 +2 +2,000 s after the cluster began/);
    assert.doesNotMatch(text, /1970/);
  });

  it("gives cluster time a JSON key that does not suggest a date", () => {
    const [first] = logsOf(lineage).attempts;
    assert.equal(first?.startedClusterTimeMs, 114_200);
    assert.equal("startedMs" in first, false);
  });
});

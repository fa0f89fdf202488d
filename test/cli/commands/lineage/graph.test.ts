import assert from "node:assert/strict";
import { estimateOf } from "../../../../src/api/lineage.ts";
import { dotOf } from "../../../../src/cli/commands/lineage/graph.ts";
import type { LineageNode } from "../../../../src/rpc/protocol/lineage/jobs.ts";

describe("a lineage graph", () => {
  const node = (id: number, parents: number[], durationMs?: number) =>
    ({ id, parents, durationMs, state: "done", path: `/f\xc3\xbcr ${id}`, outputs: id }) as never;
  const nodes: LineageNode[] = [
    node(1, [], 10),
    node(2, [1], 20),
    node(3, [1]),
    node(4, [2, 3], 5),
  ];

  it("takes as long as its critical path, given one worker per job", () => {
    assert.deepEqual(estimateOf(nodes), { totalMs: 35, longestChainMs: 35, unknown: 1 });
    const wide = [nodes[0]!, nodes[1]!, node(3, [1], 30)];
    assert.deepEqual(estimateOf(wide), { totalMs: 60, longestChainMs: 40, unknown: 0 });
    assert.deepEqual(estimateOf([]), { totalMs: 0, longestChainMs: 0, unknown: 0 });
  });

  it("renders for Graphviz with a box per job and an arrow per dependency", () => {
    const dot = dotOf(nodes.slice(1));
    assert.match(dot, /^digraph lineage \{\n/);
    assert.match(dot, /\n {2}2 \[label="2: \/für 2 and 1 more", tooltip="done"\];\n/);
    assert.deepEqual(dot.match(/\d+ -> \d+/g), ["2 -> 4", "3 -> 4"]);
  });
});

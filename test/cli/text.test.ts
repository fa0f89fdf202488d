import assert from "node:assert/strict";
import * as fc from "fast-check";
import { operationError } from "../../src/cli/attempt.ts";
import { modeText } from "../../src/cli/commands/fs/file-text.ts";
import { lineageSheet, lineageValue } from "../../src/cli/commands/lineage/lineage.ts";
import { dotOf, estimateOf } from "../../src/cli/commands/lineage/graph.ts";
import {
  bytesText,
  countOf,
  countText,
  durationText,
  type Output,
  outputTo,
  table,
} from "../../src/cli/output.ts";
import { parsePath, showMessage, showPath } from "../../src/cli/paths.ts";
import { failedRecord, stepText, summaryText } from "../../src/cli/tour/line.ts";
import { WeirError } from "../../src/lib/errors.ts";
import type { LineageInfo, LineageNode } from "../../src/rpc/protocol/namespace.ts";
import { StepFailure } from "../../src/cli/tour/run.ts";

const plain: Output = { json: false, colour: false, write: () => undefined };

describe("command-line paths", () => {
  it("round-trip through the namespace encoding", () => {
    fc.assert(
      fc.property(fc.array(fc.string({ minLength: 1, unit: "grapheme" })), (names) => {
        const clean = names.filter((name) => !/[/\0]|^\.{1,2}$/.test(name));
        const path = `/${clean.join("/")}`;
        assert.equal(showPath(parsePath(path)), path);
      }),
    );
  });

  it("use one character per byte internally", () => {
    assert.equal(parsePath("/ü").length, 3);
    assert.equal(parsePath("//a/./b/"), "/a/b");
    assert.throws(() => parsePath("/a/../b"), /contains "\.\."/);
  });

  it("show invalid UTF-8 as escapes", () => {
    assert.equal(showPath("/a\u00ff"), "/a\\xff");
    assert.equal(showMessage("Cannot read “x”…"), "Cannot read “x”…");
  });
});

describe("human-readable values", () => {
  it("have three digits and a unit", () => {
    assert.deepEqual([0, 999, 1000, 98_932_688, 104_857_600, 1e12].map(bytesText), [
      "0 B",
      "999 B",
      "1.00 kB",
      "98.9 MB",
      "105 MB",
      "1.00 TB",
    ]);
    assert.deepEqual([1.234, 14.4, 2310, 185_000].map(durationText), [
      "1.2 ms",
      "14 ms",
      "2.31 s",
      "3 min 5 s",
    ]);
    assert.deepEqual([7, 1234, 1_234_567].map(countText), ["7", "1,234", "1,234,567"]);
    assert.deepEqual(
      [0, 1, 2000].map((count) => countOf(count, "file")),
      ["0 files", "1 file", "2,000 files"],
    );
  });

  it("are aligned in columns, with numbers on the right", () => {
    assert.equal(
      table(
        ["NAME", "SIZE"],
        [
          ["ä", 5],
          ["long name", 1000],
        ],
      ),
      "NAME       SIZE\nä             5\nlong name  1000\n",
    );
  });

  it("show modes as ls does", () => {
    assert.equal(modeText({ kind: "directory", mode: 0o1777 }), "drwxrwxrwt");
    assert.equal(modeText({ kind: "file", mode: 0o4755 }), "-rwsr-xr-x");
    assert.equal(modeText({ kind: "symlink", mode: 0o2640 }), "lrw-r-S---");
  });

  it("are coloured only on a terminal, unless colour is disabled", () => {
    const write = () => undefined;
    const options = (environment: Record<string, string>) => ({ json: false, environment });
    assert.equal(outputTo({ write, isTTY: true }, options({})).colour, true);
    assert.equal(outputTo({ write, isTTY: true }, options({ NO_COLOR: "1" })).colour, false);
    assert.equal(outputTo({ write }, options({})).colour, false);
  });
});

describe("an error reworded for a command", () => {
  const operation = { verb: "make", subjects: ["/a/dir"] };
  for (const [message, wanted] of [
    ['Cannot create "dir" in directory 1: it exists', "it exists"],
    ['Cannot create "x: y" in directory 1: it: exists', 'at "x: y": it: exists'],
    ["Cannot locate inode 4: it is a directory", "it is a directory"],
    ['Cannot find "/a": no such file', 'cannot find "/a": no such file'],
    ['Cannot find "/a/dir": no such file', "no such file"],
    ["Cannot talk to 127.0.0.1:1: it is silent", "cannot talk to 127.0.0.1:1: it is silent"],
    ["Cannot go on", "cannot go on"],
    ['Cannot set attribute "user.x" of inode 4: "user.x" is absent', '"user.x" is absent'],
  ] as const) {
    it(`turns '${message}' into: ${wanted}`, () => {
      const before = new WeirError("Busy", message, { outcome: "unknown" });
      const { message: shown, code, outcome, cause } = operationError(operation, before);
      assert.equal(shown, `Cannot make "/a/dir": ${wanted}`);
      assert.deepEqual([code, outcome, cause], ["Busy", "unknown", before]);
    });
  }

  for (const [message, wanted] of [
    ["Cannot cancel operation 99: there is none", "there is none"],
    ["Cannot find operation 99: there is none", "there is none"],
    ["Cannot find operation 9: there is none", "cannot find operation 9: there is none"],
  ] as const) {
    it(`recognizes the numeric argument in '${message}'`, () => {
      const { message: shown } = operationError(
        { verb: "wait for operation", subjects: ["99"] },
        new WeirError("NotFound", message),
      );
      assert.equal(shown, `Cannot wait for operation "99": ${wanted}`);
    });
  }

  it("is unchanged if it already has the right prefix", () => {
    const before = new WeirError("Busy", 'Cannot make "/a/dir": it is there');
    assert.equal(operationError(operation, before), before);
  });
});

describe("a lineage", () => {
  const lineage = {
    id: 1,
    state: "done",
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
    const [first] = lineageValue(lineage)["attempts"] as Record<string, unknown>[];
    assert.equal(first?.["startedClusterTimeMs"], 114_200);
    assert.equal("startedMs" in first, false);
  });
});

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

describe("the tour's output", () => {
  const step = { number: 2, title: "A real tree, read back", durationMs: 8420 };

  it("shows each step's number, status, title, duration and measurements", () => {
    const record = { ...step, passed: true, figures: ["4,367 files", "no difference"] };
    assert.equal(
      stepText(record, plain),
      " 2 ✓ A real tree, read back         8.42 s  4,367 files · no difference\n",
    );
  });

  it("shows the expected value, actual value and log of a failed step", () => {
    const text = stepText(
      failedRecord(step, new StepFailure("a", "b", "/logs/x.log"), "/logs"),
      plain,
    );
    assert.match(text, /^ 2 ✗ A real tree, read back/);
    assert.match(text, /\n {5}expected {2}a\n {5}got {7}b\n {5}log {7}\/logs\/x\.log\n$/);
  });

  it("shows any other error that a step throws", () => {
    const text = stepText(failedRecord(step, new Error("no such thing"), "/logs"), plain);
    assert.match(text, /expected {2}no error\n {5}got {7}no such thing\n {5}log {7}\/logs\n/);
  });

  it("summarizes failed steps, and gives advice only if the cluster keeps running", () => {
    const good = { ...step, passed: true, figures: [] };
    const bad = failedRecord({ ...step, title: "Leader killed" }, new Error("x"), "/logs");
    const about = { number: 3, logs: "/logs", mount: "/mnt", leftOut: [] as string[] };
    const failed = summaryText(
      [good, bad],
      { ...about, once: true, leftOut: ["the mount"] },
      plain,
    );
    assert.match(
      failed,
      /^ 3 ✗ Summary .* 1 passed, 1 failed: Leader killed · logs \/logs · left out: the mount\n$/,
    );
    const gone = summaryText([good], { ...about, once: true }, plain);
    assert.match(gone, /all 1 steps passed · logs and state are removed\n$/);
    const passed = summaryText([good], { ...about, once: false }, plain);
    assert.match(passed, /^ 3 ✓ Summary .* all 1 steps passed/);
    assert.match(passed, /npx weir status/);
  });
});

import assert from "node:assert/strict";
import type { Operation } from "../../jepsen-like/history.ts";
import { names } from "../../jepsen-like/workloads/names.ts";
import type { NamesInput, NamesOutput } from "../../jepsen-like/workloads/names-model.ts";
import type { InodeId } from "../../src/lib/ids.ts";

type Step = readonly [NamesInput, NamesOutput | "unheard"];

/** Checks steps that one client runs sequentially. */
const isGood = (...steps: readonly Step[]) =>
  names.judge(
    steps.map(([input, output], i) => ({
      client: 0,
      calledNs: BigInt(10 * i),
      returnedNs: BigInt(10 * i + 1),
      input: { ...input, directory: 1 as InodeId },
      result:
        output === "unheard"
          ? { kind: "unknown", code: "DeadlineExceeded" }
          : { kind: "ok", output, position: 0 },
    })) satisfies Operation[],
  ).length === 0;

const done: NamesOutput = { kind: "done" };
const refused = (code: string): NamesOutput => ({ kind: "refused", code });
const found = (name: string, inode: number, links?: number): NamesOutput => ({
  kind: "found",
  found: [links === undefined ? { name, inode } : { name, inode, links }],
});
const make = (name: string, maker = name): NamesInput => ({ kind: "make", name, maker });
const find = (name: string): NamesInput => ({ kind: "find", name });
const rename = (from: string, to: string, how: "replace" | "noReplace" | "exchange") =>
  ({ kind: "rename", from, to, how }) as const;
const made: Step = [make("a"), found("a", 7, 1)];

describe("the names workload", () => {
  it("finds an acknowledged file that is gone, and a removed one that is back", () => {
    assert(isGood(made, [find("a"), found("a", 7, 1)]));
    assert(!isGood(made, [find("a"), refused("NotFound")]));
    const removed: Step = [{ kind: "remove", name: "a" }, done];
    assert(isGood(made, removed, [find("a"), refused("NotFound")]));
    assert(!isGood(made, removed, [find("a"), found("a", 7, 1)]));
  });

  it("recognizes a file from a create of unknown outcome, and rejects duplicate inodes", () => {
    const unheard: Step = [make("a"), "unheard"];
    assert(isGood(unheard, [find("a"), found("a", 7, 1)], [find("a"), found("a", 7, 1)]));
    assert(!isGood(unheard, [find("a"), found("a", 7, 1)], [find("a"), found("a", 8, 1)]));
    assert(!isGood(made, [make("b"), found("b", 7, 1)]));
  });

  it("follows renames of all kinds", () => {
    const two = [made, [make("b"), found("b", 8, 1)]] as const satisfies readonly Step[];
    assert(isGood(...two, [rename("a", "b", "noReplace"), refused("AlreadyExists")]));
    assert(isGood(...two, [rename("a", "b", "replace"), done], [find("b"), found("b", 7, 1)]));
    assert(!isGood(...two, [rename("a", "b", "replace"), done], [find("a"), found("a", 7, 1)]));
    assert(isGood(...two, [rename("a", "b", "exchange"), done], [find("a"), found("a", 8, 1)]));
  });

  it("treats a rename between two hard links of one file as a no-op", () => {
    const linked: Step = [{ kind: "link", inode: 7, name: "b" }, done];
    const renamed: Step = [rename("a", "b", "replace"), done];
    assert(isGood(made, linked, renamed, [find("a"), found("a", 7, 2)]));
    assert(!isGood(made, linked, renamed, [find("b"), found("b", 7, 1)]));
  });

  it("expects reads to return the last write until the file is reaped", () => {
    const mark: Step = [{ kind: "mark", inode: 7, value: "x", how: "create" }, done];
    const read = (output: NamesOutput): Step => [{ kind: "read", inode: 7 }, output];
    assert(isGood(made, mark, read({ kind: "value", value: "x" })));
    assert(!isGood(made, mark, read(refused("NoData"))));
    assert(!isGood(made, mark, read(refused("NotFound"))));
    assert(isGood(made, mark, [{ kind: "remove", name: "a" }, done], read(refused("NotFound"))));
  });
});

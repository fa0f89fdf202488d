import assert from "node:assert/strict";
import {
  type Action,
  checkLeases,
  type LeaseOperation,
} from "../../../jepsen-like/leases/checker.ts";

/** An operation that takes 10 ms. It has failed if there is no output. */
function at(ms: number, mount: number, action: Action, output?: string | null): LeaseOperation {
  return {
    client: 0,
    calledNs: BigInt(ms * 1e6),
    returnedNs: BigInt((ms + 10) * 1e6),
    input: { ...action, mount, path: "d/f" },
    result:
      output === undefined ? { kind: "unknown", code: "EIO" } : { kind: "ok", output, position: 0 },
  };
}
const change = (ms: number, content: string | null, isQueued = false) =>
  at(ms, 1, { kind: "change", content, isQueued, isInPlace: content === "b" }, null);
const read = (ms: number, output: string | null) => at(ms, 0, { kind: "read" }, output);
const claim = (mount: number, output?: string | null) =>
  at(0, mount, { kind: "claim", content: String(mount) }, output);
const accepts = (...history: LeaseOperation[]) => checkLeases(history).length === 0;

describe("the checker of the leases workload", () => {
  it("accepts old content only until the change has returned", () => {
    assert(accepts(change(0, "a"), change(20, "b"), read(25, "a"), read(40, "b")));
    assert(!accepts(change(0, "a"), change(20, "b"), read(40, "a")));
    assert(!accepts(change(0, "a"), read(20, "")));
  });

  it("rejects stale negative lookups and listings", () => {
    for (const kind of ["read", "stat", "list"] as const) {
      assert(!accepts(change(0, "a"), at(20, 0, { kind }, null)));
      assert(!accepts(change(0, "a"), change(20, null), at(3000, 0, { kind }, "")));
    }
  });

  it("lets only a cached lookup lag, and only briefly", () => {
    const start = [read(0, null), change(20, "a")];
    assert(accepts(...start, read(40, null)));
    assert(!accepts(...start, read(3000, null)));
    assert(!accepts(...start, at(40, 0, { kind: "list" }, null)));
    assert(!accepts(...start, change(40, "b"), read(60, "a")));
  });

  it("counts the lag from the end of a lookup that was stalled", () => {
    const start = [{ ...read(0, null), returnedNs: BigInt(5000 * 1e6) }, change(20, "a")];
    assert(accepts(...start, read(5500, null)));
    assert(!accepts(...start, read(8000, null)));
  });

  it("requires a queued change to be visible until its lease could have been revoked", () => {
    assert(!accepts(change(0, "a", true), read(20, null)));
    assert(accepts(change(0, "a", true), read(5000, null)));
  });

  it("requires one winner of an O_EXCL race, whose content stays", () => {
    assert(accepts(claim(0, "0"), claim(1, null), read(20, "0")));
    assert(!accepts(claim(0, "0"), claim(1, "1")));
    assert(!accepts(claim(0, null), claim(1, null)));
    assert(!accepts(claim(0, "0"), claim(1), read(20, "1")));
  });
});

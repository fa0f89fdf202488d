import assert from "node:assert/strict";
import type { BytesOperation } from "../../../jepsen-like/bytes/operations.ts";
import { checkStalls } from "../../../jepsen-like/bytes/stalls.ts";

const nanoseconds = (seconds: number) => BigInt(seconds * 1e9);
const fault = (from: number, to: number) => ({
  beganNs: nanoseconds(from),
  endedNs: nanoseconds(to),
});

describe("the check for stalled operations", () => {
  it("counts only the time outside of faults, which may overlap", () => {
    const operation: BytesOperation = {
      client: 0,
      input: { kind: "remove", path: "/a" },
      calledNs: nanoseconds(10),
      returnedNs: nanoseconds(100),
      result: { kind: "ok", output: { kind: "done" } },
    };
    const faults = [fault(40, 70), fault(110, 120), fault(0, 20), fault(50, 60), fault(90, 105)];
    assert.deepEqual(checkStalls([operation], faults, 40_000), []);
    assert.deepEqual(checkStalls([operation], faults, 39_000), [
      { operation, explanation: "it took 40 s outside of faults" },
    ]);
  });
});

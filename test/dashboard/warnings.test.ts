import assert from "node:assert/strict";
import { isSlowdown } from "../../dashboard/lib/warnings.ts";
import { problemKinds } from "../../src/rpc/protocol/problems.ts";

describe("the dashboard's warnings", () => {
  it("call the cluster slow for lack of CPU time, and not for a wrong clock", () => {
    const kinds = problemKinds.filter((kind) => isSlowdown({ kind }));
    assert.deepEqual(kinds.sort(), ["starvedMaster", "starvedWorker"]);
  });
});

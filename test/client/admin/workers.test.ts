import assert from "node:assert/strict";
import { findNamedWorker } from "../../../src/client/admin/workers.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";

describe("findNamedWorker", () => {
  const workers = ["w-1.w.svc:29999", "w-10.w.svc:29999", "10.0.0.1:29999"].map(
    (address, index) => ({ id: index + 1, host: "node", address, state: "live" }) as WorkerInfo,
  );

  it("finds one of a node's workers by the name of its pod", () => {
    assert.equal(findNamedWorker("w-1", workers).id, 1);
  });

  it("does not take an unknown id for the start of an IP address", () => {
    assert.throws(() => findNamedWorker("10", workers), { code: "NotFound" });
  });
});

import assert from "node:assert/strict";
import { userFor } from "../../../src/worker/jobs/job-user.ts";

describe("the user of a job", () => {
  const owner = { uid: 15_001, gid: 15_002, groups: [], isAdmin: false };

  it("is never root or the worker, unless an admin recorded the job", () => {
    const uids = [0, process.getuid!(), 2 ** 32 - 1, 2 ** 32].map((uid) => ({ uid }));
    for (const ids of [...uids, { gid: 0 }, { gid: process.getgid!() }]) {
      const choose = () => userFor({ ...owner, ...ids }, { isolationProblem: undefined });
      assert.throws(choose, { code: "NotPermitted" });
    }
  });

  it("must be an admin on a worker without a sandbox", () => {
    const worker = { isolationProblem: "it does not run as root" };
    assert.throws(() => userFor(owner, worker), /only admins' jobs.*Hint: add a worker/);
    assert.equal(userFor({ ...owner, isAdmin: true }, worker), undefined);
  });
});

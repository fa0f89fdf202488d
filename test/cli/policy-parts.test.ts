import assert from "node:assert/strict";
import { merged } from "../../src/cli/commands/policy/policy-parts.ts";
import { noPolicy } from "../../src/rpc/protocol/path-policy.ts";

describe("a policy of several parts", () => {
  const own = {
    ...noPolicy,
    quota: { bytes: 10, inodes: 1000 },
    replication: { min: 1, max: 3 },
    owner: { uid: undefined, gid: 100, mode: undefined, umask: 0o007 },
  };

  it("keeps those that are not named, and loses those that are to be none", () => {
    const changed = merged(own, {
      quota: { bytes: 20, inodes: undefined },
      replication: { min: 2 },
      owner: { gid: 50, umask: "none" },
    });
    assert.deepEqual(changed, {
      values: {
        quota: { bytes: 20, inodes: 1000 },
        replication: { min: 2, max: 3 },
        owner: { uid: undefined, gid: 50, mode: undefined, umask: undefined },
      },
      gone: [],
    });
  });

  it("goes with its last part, and is left alone when none is named", () => {
    const { quota } = own;
    assert.deepEqual(merged({ ...noPolicy, quota }, { quota: { bytes: "none", inodes: "none" } }), {
      values: {},
      gone: ["quota"],
    });
    assert.deepEqual(merged(own, { quota: { bytes: undefined } }), { values: {}, gone: [] });
  });
});

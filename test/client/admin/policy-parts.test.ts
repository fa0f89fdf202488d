import assert from "node:assert/strict";
import { merged } from "../../../src/client/admin/policy-parts.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";

describe("a policy with several fields", () => {
  const own = {
    ...noPolicy,
    quota: { bytes: 10, inodes: 1000 },
    replication: { min: 1, max: 3 },
    owner: { uid: undefined, gid: 100, mode: undefined, umask: 0o007 },
  };

  it("keeps unspecified fields and drops those set to none", () => {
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

  it("is removed with its last field, and is unchanged if no field is given", () => {
    const { quota } = own;
    assert.deepEqual(merged({ ...noPolicy, quota }, { quota: { bytes: "none", inodes: "none" } }), {
      values: {},
      gone: ["quota"],
    });
    assert.deepEqual(merged(own, { quota: { bytes: undefined } }), { values: {}, gone: [] });
  });
});

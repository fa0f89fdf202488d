import assert from "node:assert/strict";
import { kindOfRequest } from "../../src/ufs/request-kinds.ts";

describe("The kind of a request to a UFS", () => {
  it("follows from its method and query", () => {
    const requests = {
      get: ["GET ", "GET x-id&versionId", "GET alt=media&generation=1", "GET op=OPEN&offset=1"],
      head: ["HEAD ", "GET op=GETFILESTATUS"],
      list: ["GET list-type&prefix", "GET restype=container&comp=list", "GET op=LISTSTATUS_BATCH"],
      put: ["PUT partNumber&uploadId", "POST uploads", "PATCH "],
      delete: ["DELETE ", "POST delete", "POST comp=batch"],
    };
    for (const [kind, all] of Object.entries(requests)) {
      for (const each of all)
        assert.equal(kindOfRequest(...(each.split(" ") as [string, string])), kind, each);
    }
  });
});

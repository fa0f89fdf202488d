import { describeBulkCounts } from "../counts.ts";

describe("the cost of remote bulk reads [needs: fuse] [needs: root]", () => {
  describeBulkCounts({ shortCircuit: false });
});

import { describeBulkCounts } from "../counts.ts";

describe("the cost of local bulk reads [needs: fuse] [needs: root]", () => {
  describeBulkCounts({ shortCircuit: true });
});

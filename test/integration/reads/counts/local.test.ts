import { describeCounts } from "../counts.ts";

describe("the cost of local reads [needs: fuse] [needs: root]", () => {
  describeCounts({ shortCircuit: true });
});

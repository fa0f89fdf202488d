import { describeCounts } from "../counts.ts";

describe("the cost of remote reads [needs: fuse] [needs: root]", () => {
  describeCounts({ shortCircuit: false });
});

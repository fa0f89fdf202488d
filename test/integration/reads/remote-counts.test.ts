/** Limits what reads without short-circuit I/O cost a bucket. */
import { describeCosts } from "./counts.ts";

describe("the cost of remote reads [needs: fuse] [needs: root]", () => {
  describeCosts({ shortCircuit: false });
});

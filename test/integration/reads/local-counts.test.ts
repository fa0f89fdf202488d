/** Limits what reads with short-circuit I/O cost a bucket. */
import { describeCosts } from "./counts.ts";

describe("the cost of local reads [needs: fuse] [needs: root]", () => {
  describeCosts({ shortCircuit: true });
});

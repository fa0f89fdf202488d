import { describeLargeFiles } from "../counts.ts";

describe("the cost of local reads of large files [needs: fuse] [needs: root]", () => {
  describeLargeFiles({ shortCircuit: true });
});

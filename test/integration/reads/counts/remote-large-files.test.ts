import { describeLargeFiles } from "../counts.ts";

describe("the cost of remote reads of large files [needs: fuse] [needs: root]", () => {
  describeLargeFiles({ shortCircuit: false });
});

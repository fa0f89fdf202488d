import { describeSmallFiles } from "../counts.ts";

describe("the cost of remote reads of small files [needs: fuse] [needs: root]", () => {
  describeSmallFiles({ shortCircuit: false });
});

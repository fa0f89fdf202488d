import { describeSmallFiles } from "../counts.ts";

describe("the cost of local reads of small files [needs: fuse] [needs: root]", () => {
  describeSmallFiles({ shortCircuit: true });
});

import { describeEpochs } from "../counts.ts";

describe("the cost of remote epochs [needs: fuse] [needs: root]", () => {
  describeEpochs({ shortCircuit: false });
});

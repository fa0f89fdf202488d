import { describeEpochs } from "../counts.ts";

describe("the cost of local epochs [needs: fuse] [needs: root]", () => {
  describeEpochs({ shortCircuit: true });
});

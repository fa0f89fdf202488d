/** Tests a data set that is larger than the client's metadata cache. */
import { CountedCluster } from "./counted-cluster.ts";

describe("an immutable data set of 300,000 files [needs: fuse] [needs: root]", function () {
  this.timeout(1_800_000);
  const world = new CountedCluster({ latencyMs: 0 });

  it("costs no UFS request and no log entry once cached", () => world.assertFreeEpoch(300_000));
});

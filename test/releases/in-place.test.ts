/** This build starts in the directory of each released one. */
import { withOldCluster } from "./old-cluster.ts";

describe("the state of a release [needs: fuse] [needs: s3] [needs: root]", function () {
  this.timeout(600_000);

  for (const format of [15, 16, 17] as const)
    it(`opens whole, if it has format ${format}`, () =>
      withOldCluster(format, async () => undefined));
});

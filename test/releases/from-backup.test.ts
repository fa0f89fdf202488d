/** This build restores the backup of each released one, beside the old workers' data. */
import { restore } from "../compat/conversion/scenario.ts";
import { withOldCluster } from "./old-cluster.ts";

describe("the backup of a release [needs: fuse] [needs: s3] [needs: root]", function () {
  this.timeout(600_000);

  for (const format of [15, 16, 17] as const)
    it(`opens whole, if it has format ${format}`, () => withOldCluster(format, restore));
});

/** Scripts with a bucket that configure, stop or damage their cluster, and so cannot share one. */
import { addScripts } from "./scripts.ts";

describe("ordinary use of a new cluster with a bucket [needs: root] [needs: fuse] [needs: programs]", function () {
  addScripts(this, { folder: "own-cluster", usesS3: true });
});

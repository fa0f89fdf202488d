/**
 * Scripts that configure, stop or damage their cluster, and so cannot share one. Those named `s3-*`
 * are tagged [needs: s3].
 */
import { addScripts } from "./scripts.ts";

describe("ordinary use of a new cluster [needs: root] [needs: fuse] [needs: programs]", function () {
  addScripts(this, { folder: "own-cluster", sharesCluster: false });
});

/** Scripts that run in turn on one cluster. Those named `s3-*` are tagged [needs: s3]. */
import { addScripts } from "./scripts.ts";

describe("ordinary use [needs: root] [needs: fuse] [needs: programs]", function () {
  addScripts(this, { folder: "shared-cluster", sharesCluster: true });
});

/** Scripts without a bucket that run in turn on one cluster. */
import { addScripts } from "./scripts.ts";

describe("ordinary use [needs: root] [needs: fuse] [needs: programs]", function () {
  addScripts(this, { folder: "shared-cluster", usesS3: false });
});
